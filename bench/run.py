"""Measures this project and others in turns, and prints the tables of docs/performance.md.

All sides of a table run on the same machine and disk at the same time. Each turn measures every
side once, in rotating order, and the tables contain the medians of the turns. Everything runs in a
network namespace that has only the loopback interface.
"""

from __future__ import annotations

import argparse
import json
import os
import platform
import re
import sys
import time
from contextlib import ExitStack
from itertools import dropwhile
from pathlib import Path

import postgres
from clusters import directory
from measure import OURS, ROOT, Bench, markdown
from parts import (
    breadth,
    chart,
    failover,
    machines,
    over_http,
    partitions,
    pressure,
    reads,
    routing,
    scale,
    shop,
    shop_bytes,
    tenants,
    tpcc,
    transactions,
    writes,
)

PARTS = {
    "machines": machines.machines,
    "failover": failover.failover,
    "shop": shop.shop,
    "transactions": transactions.transactions,
    "writers": writes.writers,
    "reads": reads.reads,
    "tpcc": tpcc.tpcc,
    "breadth": breadth.breadth,
    "large-shop": shop.large_shop,
    "shop-bytes": shop_bytes.shop_bytes,
    "routing": routing.routing,
    "partitions": partitions.partitions,
    "pressure": pressure.pressure,
    "http": over_http.http,
    "tenants": tenants.tenants,
}
ALL_PARTS = PARTS | {"scale": scale.scale}
"""The last one runs only when it is named."""
PROGRAMS = {
    "executable": ("the nodes to measure", "python/dqlite/_bin/dqlite"),
    "workload": ("the Rust clients and the relay", "target/release/workload"),
    "python": ("the interpreter with requirements.txt", "target/bench/venv/bin/python"),
}
ISOLATED = "--isolated"
"""The first argument of this program, once it is in its network namespace."""


def main() -> int:
    is_isolated = sys.argv[1:2] == [ISOLATED]
    given = options(sys.argv[1 + is_isolated :])
    if not is_isolated:
        isolate()

    # Otherwise each client would compile the package of this checkout again.
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)

    with ExitStack() as stack:
        bench = new_bench(given, directory(stack) / "secret")
        bench.output([bench.executable, "secret", "new", bench.secret_file])
        describe_machine(bench)
        run_parts(given, bench)

    print(markdown(["target", "ratio", "limit", ""], [one.cells() for one in bench.targets]))
    for failure in bench.failures:
        print(f"FAILED: {failure}")
    is_missed = given.check and not all(one.is_met for one in bench.targets)
    return 1 if bench.failures or is_missed else 0


def run_parts(given: argparse.Namespace, bench: Bench) -> None:
    for name in given.parts or PARTS:
        begun = time.monotonic()
        with bench.attempt(name):
            ALL_PARTS[name](bench)
        took, load = time.monotonic() - begun, os.getloadavg()[0]
        print(f"{name}: {took:.0f} s, load average {load:.1f}", file=sys.stderr)

        # An interrupted run keeps its finished parts.
        for page in given.update:
            update(page, bench)
        if given.json:
            given.json.write_text(json.dumps(bench.results, indent=1))


def options(arguments: list[str]) -> argparse.Namespace:
    described = "\n".join(f"  {name:14}{part.__doc__}" for name, part in ALL_PARTS.items())
    parser = argparse.ArgumentParser(
        description=__doc__,
        epilog=f"parts:\n{described}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("parts", nargs="*", metavar="PART", help="parts to run, by default all but the last")
    add("--turns", type=int, default=5, help="turns of each table; 5")
    add("--seconds", type=float, default=3, help="of each measurement; 3")
    add("--scale-mebibytes", type=int, default=10_240, help="the data for the part scale; 10240")
    add("--orders", type=int, default=300_000, help="that the shop has at first; 300000")
    add("--commits", type=int, default=30_000, help="over which the shop counts bytes; 30000")
    add("--works", default="", metavar="PATTERN", help="of the names of the works of breadth; all")
    for name, (text, default) in PROGRAMS.items():
        add(f"--{name}", type=Path, default=ROOT / default, help=f"{text}; {default}")
    newest = max(Path("/usr/lib/postgresql").glob("??/bin"), default=Path("/usr/bin"))
    add("--postgres", type=Path, default=newest, help="the directory of its programs; Debian's")
    text = "an older version of the executable `dqlite`, to compare with; may be repeated"
    add("--other", action="append", default=[], metavar="NAME=EXECUTABLE", help=text)
    text = "a Markdown file whose results are replaced; may be repeated"
    add("--update", action="append", default=[], type=Path, metavar="FILE", help=text)
    add("--json", type=Path, help="a file for the results of all turns")
    add("--check", action="store_true", help="status 1 if a target is missed")

    given = parser.parse_args(arguments)
    if unknown := set(given.parts) - set(ALL_PARTS):
        parser.error(f"unknown part {min(unknown)!r}; there are {', '.join(ALL_PARTS)}")
    given.other = dict(other.partition("=")[::2] for other in given.other)
    if any(name.startswith(OURS) or "," in name for name in given.other):
        parser.error(f"the name of another version cannot begin with {OURS} or contain a comma")

    programs = [getattr(given, name) for name in PROGRAMS]
    for path in (*programs, *given.other.values(), *given.update):
        if not Path(path).is_file():
            parser.error(f"there is no file {path}; `make bench` builds what it needs")
    return given


def new_bench(given: argparse.Namespace, secret_file: Path) -> Bench:
    return Bench(
        others={name: Path(path).absolute() for name, path in given.other.items()},
        secret_file=secret_file,
        turns=given.turns,
        seconds=given.seconds,
        scale_mebibytes=given.scale_mebibytes,
        orders=given.orders,
        commits=given.commits,
        works=given.works,
        **{name: getattr(given, name).absolute() for name in [*PROGRAMS, "postgres"]},
    )


def isolate() -> None:
    """Runs this program again, where other projects' programs cannot reach any other host.

    Unlike `tools/loopback-only`, it keeps the user, because PostgreSQL does not run as root.
    """
    user = [] if os.geteuid() == 0 else ["--map-current-user", "--keep-caps"]
    shell = ["sh", "-ec", 'ip link set lo up; exec "$@"', "bench"]
    again = [sys.executable, __file__, ISOLATED, *sys.argv[1:]]
    os.execvp("unshare", ["unshare", "--net", *user, *shell, *again])


def describe_machine(bench: Bench) -> None:
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    cells = {
        "CPUs": f"{os.cpu_count()}, {model[1] if model else platform.machine()}",
        "memory": f"{memory:.0f} GiB",
        "system": platform.freedesktop_os_release()["PRETTY_NAME"],
        "PostgreSQL": postgres.version(bench) or "-",
        "Python": bench.output([bench.python, "--version"]).split()[1],
        "turns": f"{bench.turns} of {bench.seconds:g} s",
    }
    bench.table("machine", list(cells), [list(cells.values())])


def update(page: Path, bench: Bench) -> None:
    """Replaces the tables after their markers, the rows of the headlines, and the chart."""
    text = page.read_text()
    for name, table in bench.tables.items():
        before, marker, after = text.partition(f"<!-- make bench: {name} -->\n")
        rest = dropwhile(lambda line: line.startswith("|"), after.splitlines(keepends=True))
        text = before + marker + (table + "".join(rest) if marker else "")
    for label, result in bench.headlines.items():
        row = rf"^\| {re.escape(label)} \|[^|]*\|$"
        text = re.sub(row, f"| {label} | {result} |", text, flags=re.MULTILINE)
    page.write_text(text)
    image = re.search(r"<!-- make bench: chart -->\n!\[.*\]\((.*)\)", text)
    if image and bench.charted:
        (page.parent / image[1]).write_text(chart.bars(machines.TITLE, bench.charted))


if __name__ == "__main__":
    sys.exit(main())
