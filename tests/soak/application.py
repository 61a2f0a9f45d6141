"""The application of `make soak-features`. The program `soak` starts it, and breaks the nodes.

It prints `ready` when its clients work, and when it has acted on a line of its input:

- `upgraded`: All nodes have the present version.
- `deploy`: A deployment begins. The nodes restart after its migration.
- `deployed`: All nodes have restarted.

At the end of its input it stops its clients, and checks the data.
"""

import argparse
import sys
import threading
import time
import traceback
from pathlib import Path

import django
from deployments import Deployments
from django.conf import settings
from trial import DATABASE, Trial

# The clients finish their calls, and the last jobs run.
END_TIMEOUT_S = 120


def main():
    trial = Trial(parse_arguments())
    set_up_django(trial)

    # Django's models need its settings.
    import checks  # noqa: PLC0415
    import clients  # noqa: PLC0415
    import shop  # noqa: PLC0415

    shop.create(trial)
    mirror = clients.Mirror(trial)
    threads = [
        start(trial, shop.order_by_requests, trial, "browser 1"),
        start(trial, shop.order_by_requests, trial, "browser 2"),
        start(trial, shop.order_with_tokens, trial, "partner 1"),
        start(trial, shop.order_with_tokens, trial, "partner 2"),
        start(trial, shop.migrate, trial),
        start(trial, clients.deliver_over_http, trial, "supplier1"),
        start(trial, clients.deliver_over_http, trial, "supplier2"),
        start(trial, clients.read_fresh, trial, "supplier3"),
        start(trial, clients.count_visits, trial),
        start(trial, clients.ship_orders, trial),
        start(trial, clients.ship_orders, trial),
        start(trial, clients.run_schedule, trial),
        start(trial, clients.run_schedule, trial),
        start(trial, clients.revoke_clients, trial),
        start(trial, mirror.follow),
    ]
    print("ready", flush=True)

    deployments = Deployments(trial)
    actions = {
        "upgraded": trial.is_upgraded.set,
        "deploy": deployments.begin,
        "deployed": deployments.end,
    }
    for line in sys.stdin:
        actions[line.strip()]()
        print("ready", flush=True)

    trial.is_over.set()
    # An outage that lasts until the end counts too.
    trial.note_order()

    deadline = time.monotonic() + END_TIMEOUT_S
    for thread in threads:
        thread.join(max(0, deadline - time.monotonic()))
        assert not thread.is_alive(), f"{thread.name} does not end"

    clients.ship_the_rest(trial, deadline)
    mirror.finish()
    try:
        checks.check_all(trial, mirror)
    finally:
        report(trial)
    return 1 if trial.violations else 0


def parse_arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("--executable", "--directory", "--secret", "--archive"):
        parser.add_argument(name, type=Path, required=True)
    for name in ("--nodes", "--sockets", "--http"):
        parser.add_argument(name, nargs="+", required=True)
    parser.add_argument("--duration", type=float, required=True)
    return parser.parse_args()


def set_up_django(trial):
    settings.configure(
        DATABASES={
            "default": {
                "ENGINE": "dqlite.django",
                "NAME": DATABASE,
                # As on the second machine, whose node is a follower for most of the time.
                "HOST": f"{trial.sockets[1]},{trial.hosts}",
                "CONN_MAX_AGE": 10,
                "CONN_HEALTH_CHECKS": True,
                "OPTIONS": {
                    "consistency": "fresh",
                    "transaction_mode": "CONCURRENT",
                    "secret_file": trial.secret,
                },
            }
        },
        ALLOWED_HOSTS=["testserver"],
        ROOT_URLCONF="shop",
        SECRET_KEY="only for this trial",
    )
    django.setup()


def start(trial, work, *arguments):
    """Run a client in a thread. An exception that it does not expect is a violation."""

    def run():
        try:
            work(*arguments)
        except Exception:  # noqa: BLE001 - it is reported
            trial.violate(f"{work.__name__} has failed:\n{traceback.format_exc()}")

    thread = threading.Thread(target=run, name=work.__name__, daemon=True)
    thread.start()
    return thread


def report(trial):
    print("calls that have failed:")
    for (work, kind), count in sorted(trial.errors.items()):
        print(f"  {work:11}{count:5}  {kind}, such as: {trial.examples[work, kind]}")

    print(", ".join(f"{count} {what}" for what, count in sorted(trial.counts.items())))
    print(f"longest time without an order: {trial.longest_outage_s:.1f} s")
    for violation in trial.violations:
        print(f"VIOLATION: {violation}")


if __name__ == "__main__":
    sys.exit(main())
