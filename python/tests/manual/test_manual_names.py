"""The names, commands and tests that the manual mentions exist in the product."""

from __future__ import annotations

import pkgutil
import re
import runpy
import subprocess
from functools import cache
from pathlib import Path

import pytest

import dqlite
import dqlite.aio
from dqlite._node.diagnostics import executable

ROOT = Path(__file__).parents[3]
PAGES = [ROOT / "README.md", ROOT / "SECURITY.md"]
PAGES += sorted([*ROOT.glob("docs/*.md"), *ROOT.glob("docs/reference/*.md")])
PAGES += sorted(ROOT.glob("docs/development/*.md"))
HELP_TEXTS = sorted(ROOT.glob("crates/dqlite-cli/src/**/*.txt"))
each_page = pytest.mark.parametrize("page", [*PAGES, *HELP_TEXTS], ids=lambda page: page.stem)

FENCED = re.compile(r"^ *```(\w*)\n(.*?)^ *```$", re.DOTALL | re.MULTILINE)
FILE_ENDINGS = {"pem", "key", "lock", "sock", "toml"}
RECEIVERS = {
    "conn": [dqlite.Connection, dqlite.aio.Connection],
    "connection": [dqlite.Connection, dqlite.aio.Connection],
    "pool": [dqlite.ConnectionPool, dqlite.Pool],
    "node": [dqlite.Node],
    "client": [dqlite.Client],
}
ALSO_IN_RUST = {"conn", "connection", "node", "pool"}
# Names that belong to other projects, and that no source file mentions.
FOREIGN = {
    "dj_database_url",
    "delete_rows",
    "enable_counts",
    "execute_if",
    "non_atomic_requests",
    "register_function",
}
FOREIGN |= {"ca_file", "max_over_time", "rule_files"}  # Prometheus
FOREIGN |= {"include_name"}  # Alembic
FOREIGN |= {"full_clean", "in_bulk", "sync_to_async"}  # Django
FOREIGN |= {"delay_on_commit", "drop_test_database", "reset_db"}  # Celery, django-extensions
FOREIGN |= {"set_ignore_missing"}  # sqlx
FOREIGN |= {"control_fully", "create_savepoint", "join_transaction_mode"}  # SQLAlchemy


def spans(page):
    """The inline code of a page."""
    return re.findall(r"`([^`\n]+)`", FENCED.sub("", page.read_text()))


def command_lines(page):
    """The inline code, and the commands in the shell blocks."""
    blocks = [code for kind, code in FENCED.findall(page.read_text()) if kind in {"sh", "console"}]
    lines = "".join(blocks).replace("\\\n", "").splitlines()
    return [*spans(page), *(line.strip().removeprefix("$ ").partition(" # ")[0] for line in lines)]


@cache
def sources(*patterns):
    files = (file for pattern in patterns for file in ROOT.glob(pattern))
    text = "\n".join(file.read_text() for file in files if not file.name.startswith("test_manual"))
    # The manual names a test without its tier, as `make test-one` finds it.
    return text.replace("fn long_tier_", "fn ")


@cache
def words_of_the_code():
    code = sources("crates/*/*/**/*.rs", "python/**/*.py", "examples/python/*.py", "Makefile")
    code += sources("make/*.mk", "deploy/*.yaml", "tools/build-image", ".github/workflows/*.yml")
    code += sources("deploy/nginx.conf", "tests/suites/**/*.py", "tools/plant-faults")
    test_folders = {folder.name for folder in ROOT.glob("python/tests/*/")}
    return set(re.findall(r"\w+", code)) | test_folders


@cache
def help_of(*command):
    run = subprocess.run([executable(), *command, "--help"], capture_output=True, check=True)
    return run.stdout.decode()


def subcommands(*command):
    listing = re.search(r"^Commands:\n(.*?)^$", help_of(*command), re.DOTALL | re.MULTILINE)
    return set(re.findall(r"^  (\w\S*)", listing[1], re.MULTILINE)) - {"help"} if listing else set()


def flags(text):
    return set(re.findall(r"(?<![\w-])--?[a-z][\w-]*", re.sub(r"\"[^\"\n]*\"", "", text)))


def all_flags(*command):
    return flags(help_of(*command)).union(*(all_flags(*command, s) for s in subcommands(*command)))


@each_page
def test_qualified_python_names_exist(page):
    for span in spans(page):
        for name in re.findall(r"(?<![\w/.+\"])dqlite(?:\.\w+)+", span):
            if name not in {"dqlite.node", "dqlite.service"}:  # a logger, a unit of systemd
                pkgutil.resolve_name(name)


@each_page
def test_methods_exist_in_python_or_rust(page):
    rust = sources("crates/dqlite/src/**/*.rs", "crates/dqlite-client/src/**/*.rs")
    methods = set(re.findall(r"pub (?:const |async )?fn (\w+)", rust))
    for span in spans(page):
        call = re.match(r"(\w+)\.([a-z_]+)(\(|$)", span)
        if call and call[1].lower() in RECEIVERS and call[2] not in FILE_ENDINGS:
            in_python = any(hasattr(kind, call[2]) for kind in RECEIVERS[call[1].lower()])
            assert in_python or (call[1] in ALSO_IN_RUST and call[2] in methods), span


@each_page
def test_options_metrics_and_variables_are_in_the_code(page):
    text = re.sub(r"\S+\.py\b|NAME=\w+", "", " ".join(spans(page)))  # files, parts of test names
    names = re.findall(r"\b(?:[a-z]+|DQLITE)(?:_[A-Za-z0-9]+)+\b", text)
    assert set(names) - words_of_the_code() - FOREIGN == set()


@each_page
def test_commands_and_their_flags_exist(page):
    for line in command_lines(page):
        if not re.match(r"dqlite [a-z]", line):
            continue
        command = []
        for word in line.split()[1:]:
            if not subcommands(*command) or not re.fullmatch(r"[a-z]+", word):
                break
            assert word in subcommands(*command), line
            command.append(word)
        assert flags(re.split(r"[|>;]", line)[0]) <= flags(help_of(*command)), line


@each_page
def test_flags_without_a_command_exist(page):
    named = flags(" ".join(span for span in spans(page) if span.startswith("--")))
    assert named <= all_flags()


def test_every_command_is_documented():
    listed = re.findall(r"`dqlite ([a-z]+)`", (ROOT / "docs/commands.md").read_text())
    assert set(listed) == subcommands()


def test_licences_include_the_libraries_and_the_crates():
    run = subprocess.run([executable(), "licenses"], capture_output=True, check=True)
    assert b"GNU LESSER GENERAL PUBLIC LICENSE" in run.stdout
    assert run.stdout.endswith((ROOT / "crates/dqlite-cli/licenses/crates.txt").read_bytes())


def test_warnings_of_nodes_are_documented():
    calls = re.findall(r'\.warn\(\s*"(\w+)"', sources("crates/dqlite-node/src/**/*.rs"))
    assert set(calls) <= set(spans(ROOT / "docs/reference/metrics.md"))


def test_dot_commands_exist(server):
    command = [executable(), "shell", server.address, "-e", ".help"]
    listing = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    named = re.findall(r"`(\.[a-z]+)", (ROOT / "docs/commands.md").read_text())
    assert set(named) <= set(re.findall(r"\.[a-z]+", listing))


@pytest.mark.parametrize("page", [*PAGES, ROOT / "CONTRIBUTING.md"], ids=lambda page: page.stem)
def test_make_targets_exist(page):
    targets = set(re.findall(r"^([\w-]+):", sources("Makefile", "make/*.mk"), re.MULTILINE))
    named = re.findall(r"(?:^| )make ([a-z][\w-]*)", "\n".join(command_lines(page)), re.MULTILINE)
    assert set(named) <= targets


def test_make_test_all_or_test_packages_runs_every_test():
    verbs = set(re.findall(r"^(test-[\w-]+):.*## ", sources("make/*.mk"), re.MULTILINE))
    verbs |= set(re.findall(r"^([\w-]+):.*## ", sources("make/faults.mk"), re.MULTILINE))
    groups = runpy.run_path(str(ROOT / "tools/test-all"))["STAGES"]
    stages = groups["product"] + groups["packages"]

    # Some stages call make again.
    words = set(" ".join(stages).split())
    recipes = re.findall(
        r"^([\w-]+):.*((?:\n\t.*)+)", sources("Makefile", "make/*.mk"), re.MULTILINE
    )
    for _ in range(2):
        called = "\n".join(recipe for target, recipe in recipes if target in words)
        words |= set(re.findall(r"[\w-]+", " ".join(re.findall(r"\$\(MAKE\)(.*)", called))))

    parts_of_run_tests = {"test-one", "test-mixed", "test-sqlx"}
    made_of_stages = {"test-all", "test-packages", "soak"}
    assert verbs - words == made_of_stages | parts_of_run_tests | {"plant-faults"}

    wheel_tests = re.search(r"^WHEEL_TESTS := .*{(.*)}", sources("make/release.mk"), re.MULTILINE)
    named = {stage.removeprefix("test-install NAME=") for stage in stages}
    files = {file.stem.removeprefix("test_") for file in ROOT.glob("tests/install/test_*.py")}
    assert files <= {*wheel_tests[1].split(","), *named}


def test_each_guarantee_names_tests_that_exist():
    code = sources("crates/*/*/**/*.rs", "python/tests/**/*.py")
    defined = set(re.findall(r"(?:fn|def) (\w+)\(", code))
    promises = (ROOT / "docs/guarantees.md").read_text().split("## Not guaranteed")[0]
    guarantees = re.findall(r"^- (?:\*\*(.+?)\.\*\*)?", promises, re.MULTILINE)
    table = (ROOT / "docs/development/guarantee-tests.md").read_text()
    rows = re.findall(r"^\| ([^|]+) \| (`.*) \|$", table, re.MULTILINE)

    assert guarantees
    assert [name for name, _ in rows] == guarantees
    for name, tests in rows:
        assert set(re.findall(r"`(\w+)`", tests)) <= defined, name


def test_results_of_the_readme_are_those_of_the_benchmarks():
    table = re.search(r"^\| measurement .*\n.*\n((?:\|.*\n)+)", PAGES[0].read_text(), re.MULTILINE)
    measured = re.findall(r"\d+(?:[.,]\d+)?", (ROOT / "docs/performance.md").read_text())
    for row in table[1].splitlines():
        assert row.split("|")[2].split()[0] in measured, row
