"""What all clients of the long trial share: the cluster, the clock, and what they were told."""

import collections
import enum
import os
import subprocess
import threading
import time
from pathlib import Path

import dqlite

DATABASE = "shop"
COMMAND_TIMEOUT_S = 300


class Told(enum.IntEnum):
    """What a client has learned of its write."""

    APPLIED = 1
    REFUSED = 2
    UNKNOWN = 3


class Trial:
    def __init__(self, arguments):
        self.directory: Path = arguments.directory
        self.executable: Path = arguments.executable
        self.secret: Path = arguments.secret
        self.archive: Path = arguments.archive
        self.addresses: list[str] = arguments.nodes
        self.sockets: list[str] = arguments.sockets
        self.http_addresses: list[str] = arguments.http
        self.hosts = ",".join(self.addresses)
        # A short run also needs some migrations and revocations.
        self.long_pause_s: float = min(30, arguments.duration / 20)

        self.is_upgraded = threading.Event()
        self.is_over = threading.Event()
        self.large_migration = threading.Lock()
        self.violations: list[str] = []
        # One byte for each write of a client, so that the trial's own memory stays flat.
        self.ledgers: dict[str, bytearray] = {}
        self.counts = collections.Counter()
        self.errors = collections.Counter()
        self.examples: dict[tuple[str, str], str] = {}
        self.longest_outage_s = 0.0
        # The values that the counter of visits can have, as far as its only writer knows.
        self.possible_visits = range(1)

        self._lock = threading.Lock()
        self._last_order = None
        self._deployment_began = None
        self._call = threading.local()
        # The program `soak` judges these, because it knows the faults and the nodes' answers.
        self._unknown_outcomes = self.directory / "unknown-outcomes"
        self._unknown_outcomes.touch()

    def connect(self, **options):
        options.setdefault("secret", self.secret)
        return dqlite.connect(f"{self.hosts}/{DATABASE}", **options)

    def command(self, *arguments):
        """Run the executable with the rights of an operator."""
        return subprocess.run(
            [self.executable, *arguments],
            env={**os.environ, "DQLITE_SECRET_FILE": str(self.secret)},
            capture_output=True,
            text=True,
            timeout=COMMAND_TIMEOUT_S,
            check=False,
        )

    def issue(self, name):
        """Return a new credential for the database."""
        done = self.command("secret", "issue", self.secret, "--name", name, "--database", DATABASE)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def rest(self, seconds):
        """Pause. Return False once the trial is over."""
        is_over = self.is_over.wait(seconds)
        self.begin_call()
        return not is_over

    def begin_call(self):
        """Note when the next call of this thread begins, once the upgrade is over."""
        self._call.began = time.time() if self.is_upgraded.is_set() else None

    def begin_deployment(self):
        self._deployment_began = time.time()

    def end_deployment(self):
        self._deployment_began = None

    def forbid_in_deployment(self, work, text):
        """Report the error of a call that has begun and ended within a deployment."""
        deployment, call = self._deployment_began, getattr(self._call, "began", None)
        if deployment is not None and call is not None and call >= deployment:
            self.violate(f"a deployment has given an error: {work}: {text}")

    def count(self, what):
        with self._lock:
            self.counts[what] += 1

    def note_order(self):
        with self._lock:
            now = time.monotonic()
            if self._last_order is not None:
                self.longest_outage_s = max(self.longest_outage_s, now - self._last_order)
            self._last_order = now

    def note_error(self, work, kind, text):
        with self._lock:
            self.errors[work, kind] += 1
            self.examples.setdefault((work, kind), text.strip().partition("\n")[0][:200])

    def note_exception(self, work, error):
        """Record an error of the driver or of Django. No fault explains some of them."""
        cause = driver_error(error)
        kind = type(cause).__name__
        if name := getattr(cause, "sqlite_errorname", None):
            kind += f" {name}"
        self.note_error(work, kind, str(error))
        self.forbid_in_deployment(work, f"{kind}: {error}")
        if told_by(error) == Told.UNKNOWN:
            self._note_unknown_outcome(work, cause)

        if isinstance(
            cause, dqlite.IntegrityError | dqlite.ProgrammingError | dqlite.InterfaceError
        ):
            self.violate(f"{work}: {kind}: {error}")

    def _note_unknown_outcome(self, work, error):
        # The nodes' answers are counted only after the upgrade. Readers write nothing.
        began = getattr(self._call, "began", None)
        if began is None or work in {"feed", "fresh read"}:
            return

        text = " ".join(str(error).split())
        with self._lock, self._unknown_outcomes.open("a", encoding="utf-8") as file:
            file.write(f"{began} {time.time()} {type(error).__name__} {work}: {text}\n")

    def violate(self, text):
        with self._lock:
            if text not in self.violations:
                self.violations.append(text)
                print(f"VIOLATION: {text}", flush=True)


def driver_error(error):
    """Return the driver's error behind one of Django, or else that error itself."""
    return error.__cause__ if isinstance(error.__cause__, dqlite.Error) else error


def told_by(error):
    outcome = getattr(driver_error(error), "outcome", None)
    return Told.UNKNOWN if outcome == dqlite.Outcome.UNKNOWN else Told.REFUSED
