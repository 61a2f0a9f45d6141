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
from statistics import median

ROOT = Path(__file__).resolve().parents[1]
PYTHONPATH = f"{ROOT / 'bench'}:{ROOT / 'python'}"
"""The Python clients use the package of this checkout."""
OURS = "dqlite"
"""The name of the nodes under test. Rows and columns about a version begin with its name."""
READ_COMMITTED = f"{OURS}, READ COMMITTED"
POSTGRES = "PostgreSQL"
FILE = "SQLite, a local file"
CLIENT_TIMEOUT_S = 30
"""The time that a client may take beyond its measurement."""
LEAST_SPEED_OVER_OTHERS = 0.98
"""The speed of each work, over that of an older version."""

Results = Mapping[str, float]
"""The result of one measurement, such as `per_second`, `median_ms` and `p99_ms`."""
Side = tuple[str, str]
"""The row and the column of a measurement in its table."""
Sides = dict[Side, Callable[[], Results]]


class Taken(dict[Side, Results]):
    """The medians of the turns of each side. A result that was not measured is NaN."""

    def __init__(self, turns: Mapping[Side, Sequence[Results]]) -> None:
        super().__init__({side: middle(results) for side, results in turns.items()})
        self.turns = turns

    def __missing__(self, side: Side) -> Results:
        return middle([])

    def ratio(self, side: Side, than: str, result: str) -> float:
        """A side's result over that of another row, as the median of the ratios of the turns.

        The machine's speed drifts, so a turn is compared only with the same turn of the other row.
        """
        pairs = zip(self.turns.get(side, ()), self.turns.get((than, side[1]), ()), strict=False)
        ratios = [one[result] / other[result] for one, other in pairs]
        return median(ratios) if ratios else math.nan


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
    postgres: Path
    python: Path
    secret_file: Path
    """The secret of all clusters of the run."""
    turns: int
    seconds: float
    scale_mebibytes: int
    orders: int
    commits: int
    works: str
    """A pattern for the names of the works of the part `breadth`."""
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

        A side that fails is out of the later turns. `prefix` keeps the turns apart from those of
        another part with the same sides.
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
        taken = Taken(results)
        self.compare_versions(taken, prefix)
        return taken

    def compare_versions(self, taken: Taken, prefix: str) -> None:
        """Sets a target for each side of an older version."""
        for row, column in taken:
            other, comma, variant = row.partition(",")
            ours = (OURS + comma + variant, column)
            if other not in self.others or ours not in taken:
                continue

            if "per_second" in taken[ours]:
                ratio = taken.ratio(ours, row, "per_second")
            else:
                ratio = 1 / taken.ratio(ours, row, "median_ms")
            self.target(f"{prefix}{column}: speed over {row}", ratio, LEAST_SPEED_OVER_OTHERS)

    def grid(self, name: str, corner: str, taken: Taken, result: str) -> None:
        """A table with the cell of `compared` for each side."""
        rows, columns = (list(dict.fromkeys(labels)) for labels in zip(*taken, strict=True))
        rows.sort(key=lambda row: not row.startswith(OURS))
        body = [[row, *(compared(taken, (row, it), result) for it in columns)] for row in rows]
        self.table(name, [corner, *columns], body)

    def table(self, name: str, head: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
        """Prints a table, and keeps it for the manual without the rows of older versions."""
        print(markdown(head, rows), flush=True)
        self.tables[name] = markdown(head, [row for row in rows if self.is_published(row[0])])

    def target(self, text: str, ratio: float, limit: float, *, at_most: bool = False) -> None:
        self.targets.append(Target(text, ratio, limit, at_most))

    def faster(self, taken: Taken, side: Side, than: str, limit: float, prefix: str = "") -> None:
        """The least ratio of a side's throughput to that of another row."""
        ratio = taken.ratio(side, than, "per_second")
        self.target(f"{prefix}{side[1]}: rate of {side[0]} over {than}", ratio, limit)

    def shorter(self, taken: Taken, side: Side, than: str, limit: float) -> None:
        """The greatest ratio of a side's time to that of another row."""
        ratio = taken.ratio(side, than, "median_ms")
        self.target(f"{side[1]}: time of {side[0]} over {than}", ratio, limit, at_most=True)

    def rust(self, work: str, target: str, clients: int = 1, *options: object) -> Results:
        """Clients of the program `workload`."""
        numbers = ["--clients", clients, "--seconds", self.seconds]
        return json.loads(self.output([self.workload, "run", work, target, *numbers, *options]))

    def script(self, module: str, *arguments: object) -> Results:
        """Clients of a Python program in this directory."""
        command = [self.python, "-m", module, *arguments, "--seconds", self.seconds]
        return json.loads(self.output(command, PYTHONPATH=PYTHONPATH))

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
    """The median of each result."""
    results: dict[str, float] = defaultdict(lambda: math.nan)
    for name in turns[0] if turns else ():
        results[name] = median(one[name] for one in turns)
    return results


def compared(taken: Taken, side: Side, result: str) -> str:
    """A rate or a time. A side of this project also has its ratio to PostgreSQL, in brackets."""
    value = rate(taken[side]) if result == "per_second" else duration(taken[side][result])
    ratio = taken.ratio(side, POSTGRES, result)
    if not side[0].startswith(OURS) or math.isnan(ratio):
        return value
    return f"{value} ({ratio:.2f})"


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
    if milliseconds < 0.995:
        return digits(milliseconds * 1000, " µs")
    if milliseconds < 995:
        return digits(milliseconds, " ms")
    return digits(milliseconds / 1000, " s")


def latency(results: Results) -> str:
    return duration(results["median_ms"])


def rate(results: Results) -> str:
    return digits(results["per_second"], "/s")
