"""What happens to the site. Each step leaves the cluster healthy, with all programs running."""

import contextlib
import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor

from machines import PACKAGE, wait_until
from usage import Usage
from verdict import Phase

RUSHING_CUSTOMERS = 24
FAULT_S = 3
STEP_PAUSE_S = 1
SAMPLES = 40
UNSHIPPED = "SELECT 1 FROM shop_order WHERE id <= ? AND key NOT IN (SELECT key FROM shop_shipment)"


class Life:
    def __init__(self, site, customers, random):
        self.phases: list[Phase] = []
        self.deployments = 0
        self.usage = Usage()
        self._site, self._customers, self._random = site, customers, random
        self._machines = site.machines
        self._began = time.monotonic()

    def start(self, released):
        for machine in self._machines:
            machine.install(released)

        # The first `migrate` waits for the other machines.
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda machine: machine.web.start(), self._machines))
        for machine in self._machines:
            machine.worker.start()
        self._site.wait_until_healthy()

    def live(self, seconds):
        """A phase takes its part of the time, or as long as it needs for each of its steps."""
        with self._phase("released", may_fail=False):
            time.sleep(seconds * 0.05)
        with self._phase("upgrade", may_fail=False):
            self._upgrade()
        with self._phase("restarts", may_fail=False):
            self._repeat(self._restarts(), seconds * 0.3)
        with self._phase("crashes", may_fail=True):
            self._repeat(self._crashes(), seconds * 0.2)
            self.wait_for_parcels()

        nodes = [machine.node() for machine in self._machines]
        with self._phase("overload", may_fail=True):
            self._overload(seconds * 0.1)
        with self._phase("quiet", may_fail=False):
            for _ in range(SAMPLES):
                time.sleep(seconds * 0.3 / SAMPLES)
                self.usage.sample(self._machines)
        assert nodes == [machine.node() for machine in self._machines], "a node has restarted"

    @contextlib.contextmanager
    def _phase(self, name, *, may_fail):
        self._tell(f"phase: {name}")
        began = time.monotonic()
        yield
        self._check_site()
        self.phases.append(Phase(name, began, time.monotonic(), may_fail))

    def _repeat(self, steps, seconds):
        """Take all steps in a random order, and again while there is time."""
        deadline = time.monotonic() + seconds
        left = self._random.sample(steps, len(steps))
        while left or time.monotonic() < deadline:
            step = left.pop() if left else self._random.choice(steps)
            is_for_leader = self._random.random() < 0.75
            other = self._random.choice(self._machines)

            step(self._site.leader() if is_for_leader else other)
            self._check_site()
            time.sleep(STEP_PAUSE_S)

    def _check_site(self):
        self._site.wait_until_healthy()
        for machine in self._machines:
            machine.web.check_running()
            machine.worker.check_running()

    def _tell(self, text):
        print(f"{time.monotonic() - self._began:7.1f} s  {text}", flush=True)

    # Planned steps.

    def _upgrade(self):
        """Follow docs/upgrades.md."""
        for machine in self._random.sample(self._machines, len(self._machines)):
            self._upgrade_one(machine)

    def _upgrade_one(self, machine):
        former = self._build_of(machine)
        machine.install(PACKAGE)
        self._reload(machine)

        wait_until(f"{machine} is upgraded", lambda: self._build_of(machine) != former)
        self._tell(f"{machine} has gone from {former} to {self._build_of(machine)}")

    def _build_of(self, machine):
        members = self._site.wait_until_healthy()["members"]
        member = next(it for it in members if it["address"] == machine.node_address)
        return f"{member['version']} {member['build']}"

    def _restarts(self):
        both = [("web", "worker"), ("worker", "web")]
        orders = [(("web",), ("web",)), (("worker",), ("worker",))]
        orders += [(stops, starts) for stops in both for starts in both]
        restarts = [lambda machine, it=it: self._restart(machine, *it) for it in orders]
        return [self._deploy, *restarts]

    def _deploy(self, first):
        self.deployments += 1
        self._tell(f"deployment {self.deployments}, beginning with {first}")
        for machine in [first, *(it for it in self._machines if it is not first)]:
            machine.add_migration(self.deployments)
            self._reload(machine)

    def _reload(self, machine):
        machine.web.reload()
        machine.worker.stop()
        machine.worker.start()
        self._site.wait_until_healthy()

    def _restart(self, machine, stops, starts):
        """The machine must have its node whenever one of its programs runs."""
        self._tell(f"{machine} stops {' and '.join(stops)}, and starts {' and '.join(starts)}")
        if "web" in stops:
            self._customers.take_out(machine)

        for name in stops:
            getattr(machine, name).stop()
            if machine.web.main or machine.worker.main:
                self._site.wait_until_healthy()
        for name in starts:
            getattr(machine, name).start()
            self._site.wait_until_healthy()
        self._customers.put_back(machine)

    # Faults.

    def _crashes(self):
        return [
            lambda machine: self._kill(machine.web),
            lambda machine: self._kill(machine.worker),
            self._kill_node,
            self._cut_off,
            self._cut_power,
        ]

    def _kill(self, program):
        self._tell(f"{program} is killed")
        program.kill()
        self._site.wait_until_healthy()
        program.start()

    def _kill_node(self, machine):
        self._tell(f"the node of {machine} is killed")
        os.kill(machine.node(), signal.SIGKILL)
        time.sleep(FAULT_S)

    def _cut_off(self, machine):
        self._tell(f"{machine} is unplugged")
        machine.set_cable("down")
        time.sleep(FAULT_S)
        machine.set_cable("up")

    def _cut_power(self, machine):
        self._tell(f"{machine} loses its power")
        programs = self._random.sample([machine.web, machine.worker], 2)
        machine.set_cable("down")
        for program in programs:
            program.kill()

        time.sleep(FAULT_S)
        machine.set_cable("up")
        for program in programs:
            program.start()

    def _overload(self, seconds):
        for machine in self._machines:
            machine.importer.start()
        with self._customers.ordering(RUSHING_CUSTOMERS, pause_s=0):
            time.sleep(seconds)
        for machine in self._machines:
            machine.importer.stop()
        self.wait_for_parcels()

    def wait_for_parcels(self):
        """The job of a dead worker runs again much later, and belongs to the phase of its fault."""
        with self._site.connect() as conn:
            newest = conn.fetchval("SELECT max(id) FROM shop_order")
            wait_until("all orders are shipped", lambda: not conn.fetchval(UNSHIPPED, newest))
