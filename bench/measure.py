"""Turns, medians, tables and targets, and the programs that do the work of the benchmarks."""

from __future__ import annotations

import json
import math
import os
import signal
import subprocess
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from statistics import mean, median

ROOT = Path(__file__).resolve().parents[1]
OURS = "dqlite"
"""The name of the nodes under test. Rows and columns about a version begin with its name."""
CLIENT_TIMEOUT_S = 30
"""The time that a client may take beyond its measurement."""
LEAST_SPEED_OVER_OTHERS = 0.98
"""The speed of each work, over that of an older version."""

Results = Mapping[str, float]
"""The result of one measurement, such as `per_second`, `median_ms` and `p99_ms`."""
Side = tuple[str, str]
"""The row and the column of a measurement in its table."""
Sides = dict[Side, Callable[[], Results]]
Taken = Mapping[Side, Results]


@dataclass(frozen=True)
class Target:
    """A ratio and its limit."""

    text: str
    ratio: float
    limit: float
    at_most: bool

    @property
    def is_met(self) -> bool:
        return self.ratio <= self.limit if self.at_most else self.ratio >= self.limit

    def cells(self) -> list[str]:
        verdict = "not measured" if math.isnan(self.ratio) else "met" if self.is_met else "MISSED"
        limit = f"{'at most' if self.at_most else 'at least'} {self.limit:.3g}"
        return [self.text, f"{self.ratio:.2f}", limit, verdict]


@dataclass
class Bench:
    """The programs and options of the run, and its results."""

    executable: Path
    others: Mapping[str, Path]
    """Older versions of the executable by name. They are printed, but not published."""
    workload: Path
    hiqlite: Path
    postgres: Path
    python: Path
    turns: int
    seconds: float
    mebibytes: int
    scale_mebibytes: int
    orders: int
    commits: int
    shop_turns: int
    shop_seconds: float
    results: dict[str, list[Results]] = field(default_factory=dict)
    targets: list[Target] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)
    tables: dict[str, str] = field(default_factory=dict)
    """What the manual shows, by the name of its marker."""
    headlines: dict[str, str] = field(default_factory=dict)
    """What the README shows, by the first cell of its row."""
    charted: dict[Side, float] = field(default_factory=dict)
    """The milliseconds on the three machines, which the chart shows."""

    @property
    def versions(self) -> dict[str, Path]:
        return {OURS: self.executable, **self.others}

    def is_published(self, label: str) -> bool:
        return label.partition(",")[0] not in self.others

    @contextmanager
    def attempt(self, what: str) -> Iterator[None]:
        """Notes an error and goes on, so that it does not cost the other results."""
        try:
            yield
        except Exception as error:  # noqa: BLE001
            self.failures.append(f"{what}: {type(error).__name__}: {error}")
            print(f"\n{self.failures[-1]}", file=sys.stderr)

    def in_turns(self, sides: Sides, most_turns: int = sys.maxsize, prefix: str = "") -> Taken:
        """Measures each side once in each turn, in rotating order, and returns the medians.

        A side that fails is out of the later turns. A result that was not measured is NaN.
        `prefix` keeps the turns apart from those of another part with the same sides.
        """
        results: dict[Side, list[Results]] = {side: [] for side in sides}
        for turn in range(min(self.turns, most_turns)):
            order = [side for side in sides if len(results[side]) == turn]
            for side in order[turn:] + order[:turn]:
                with self.attempt(prefix + ": ".join(side)):
                    results[side].append(sides[side]())
                    print(".", end="", file=sys.stderr, flush=True)
        print(file=sys.stderr)
        self.results |= {prefix + ": ".join(side): turns for side, turns in results.items()}
        medians = {side: middle(results[side]) for side in sides}
        self.compare_versions(medians, prefix)
        return defaultdict(lambda: middle([]), medians)

    def compare_versions(self, taken: Taken, prefix: str) -> None:
        """Sets a target for each side of an older version."""
        for (row, column), theirs in taken.items():
            other, comma, variant = row.partition(",")
            ours = taken.get((OURS + comma + variant, column))
            if other not in self.others or ours is None:
                continue

            if "per_second" in ours:
                ratio = ours["per_second"] / theirs["per_second"]
            else:
                ratio = theirs["median_ms"] / ours["median_ms"]
            self.target(f"{prefix}{column}: speed over {row}", ratio, LEAST_SPEED_OVER_OTHERS)

    def grid(self, name: str, corner: str, taken: Taken, cell: Callable[[Results], str]) -> None:
        """A table with one cell for each side."""
        rows, columns = (list(dict.fromkeys(labels)) for labels in zip(*taken, strict=True))
        cells = {side: cell(results) for side, results in taken.items()}
        body = [[row, *(cells.get((row, column), "-") for column in columns)] for row in rows]
        self.table(name, [corner, *columns], body)

    def table(self, name: str, head: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
        """Prints a table, and keeps it for the manual without the rows of older versions."""
        print(markdown(head, rows), flush=True)
        self.tables[name] = markdown(head, [row for row in rows if self.is_published(row[0])])

    def target(self, text: str, ratio: float, limit: float, *, at_most: bool = False) -> None:
        self.targets.append(Target(text, ratio, limit, at_most))

    def faster(self, taken: Taken, side: Side, than: str, limit: float) -> None:
        """The least ratio of a side's throughput to that of another row."""
        ratio = taken[side]["per_second"] / taken[than, side[1]]["per_second"]
        self.target(f"{side[1]}: throughput over {than}", ratio, limit)

    def shorter(self, taken: Taken, side: Side, than: str, limit: float) -> None:
        """The greatest ratio of a side's time to that of another row."""
        ratio = taken[side]["median_ms"] / taken[than, side[1]]["median_ms"]
        self.target(f"{side[1]}: time over {than}", ratio, limit, at_most=True)

    def rust(self, work: str, target: str, clients: int = 1, databases: int = 1) -> Results:
        """Clients of the program `workload`."""
        numbers = ["--clients", clients, "--databases", databases, "--seconds", self.seconds]
        return json.loads(self.output([self.workload, "run", work, target, *numbers]))

    def python_clients(self, client: str, work: str, url: str, clients: int = 1) -> Results:
        """Clients of the program `clients.py`."""
        numbers = ["--clients", clients, "--seconds", self.seconds]
        # This checkout has modules with the same names as dqlite-client and dqlite-dbapi.
        is_ours = not client.startswith("dqlite-")
        return self.script("clients.py", client, work, url, *numbers, uses_checkout=is_ours)

    def has_other_packages(self) -> bool:
        """Whether the interpreter has dqlite-client and dqlite-dbapi from PyPI."""
        probe = [self.python, "-I", "-c", "import dqlitedbapi"]
        is_installed = subprocess.run(probe, check=False, capture_output=True).returncode == 0
        if not is_installed:
            print("dqlite-client is skipped: it needs CPython 3.13", file=sys.stderr)
        return is_installed

    def script(self, name: str, *arguments: object, uses_checkout: bool = True) -> Results:
        """Clients of a Python program in this directory."""
        path = str(ROOT / "python") if uses_checkout else ""
        command = [self.python, ROOT / "bench" / name, *arguments]
        return json.loads(self.output(command, PYTHONPATH=path))

    def output(self, command: Sequence[object], **environment: str) -> str:
        """What a program prints. It ends with its workers if it takes too long."""
        words, env = list(map(str, command)), os.environ | environment
        pipe = subprocess.PIPE
        with subprocess.Popen(words, stdout=pipe, text=True, env=env, process_group=0) as process:
            try:
                printed, _ = process.communicate(timeout=2 * self.seconds + CLIENT_TIMEOUT_S)
            finally:
                if process.returncode is None:
                    os.killpg(process.pid, signal.SIGKILL)
        if process.returncode:
            text = f"{words[0]} ended with status {process.returncode}"
            raise RuntimeError(text)
        return printed


def middle(turns: Sequence[Results]) -> Results:
    """The median of each result. Errors are averaged, because a median would hide rare ones."""
    results: dict[str, float] = defaultdict(lambda: math.nan)
    for name in turns[0] if turns else ():
        results[name] = (mean if name.endswith("failed") else median)(one[name] for one in turns)
    return results


def markdown(head: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    first, *others = (f"| {' | '.join(cells)} |\n" for cells in [head, *rows])
    return "".join([first, "|---" * len(head) + "|\n", *others])


def p99(values: Sequence[float]) -> float:
    return sorted(values)[(len(values) - 1) * 99 // 100] if values else math.nan


def digits(value: float, unit: str = "") -> str:
    """Two significant digits, without an exponent. The machine's noise allows no more."""
    if math.isnan(value):
        return "-"
    if value == 0:
        return f"0{unit}"

    rounded = float(f"{value:.2g}")
    places = max(0, 1 - math.floor(math.log10(abs(rounded))))
    return f"{rounded:,.{places}f}{unit}"


def duration(milliseconds: float) -> str:
    if milliseconds < 1:
        return digits(milliseconds * 1000, " µs")
    if milliseconds < 1000:
        return digits(milliseconds, " ms")
    return digits(milliseconds / 1000, " s")


def latency(results: Results) -> str:
    return duration(results["median_ms"])


def rate(results: Results) -> str:
    return digits(results["per_second"], "/s")
