"""The manual's examples run on real nodes, its tables match the code, its links lead somewhere."""

from __future__ import annotations

import ast
import asyncio
import contextlib
import inspect
import io
import re
import types
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

import dqlite
import dqlite.aio
from dqlite.django._settings import KNOWN_OPTIONS as DJANGO_OPTIONS
from dqlite.sqlalchemy._url import _KNOWN as SQLALCHEMY_OPTIONS
from dqlite.testing import Cluster, free_addresses

ROOT = Path(__file__).parents[3]
# The examples of these guides are whole applications, and have tests of their own.
APPLICATIONS = {ROOT / f"docs/{name}.md" for name in ("django", "from-postgresql", "tutorial")}
PAGES = sorted(set(ROOT.glob("docs/**/*.md")) - APPLICATIONS)
OTHER_READMES = [ROOT / "bench/README.md", ROOT / "examples/README.md"]
DOCUMENTS = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *OTHER_READMES])
SUFFIX_OF_A_CREDENTIAL = "5f0c93e1"
PRINTED = re.compile(r"^\s*print\(.*\)  # (.+)$", re.MULTILINE)


def name_of(document: Path) -> str:
    return str(document.relative_to(ROOT))


class Example(NamedTuple):
    """A code block and the number of its first line."""

    code: str
    line: int


def examples(page: Path) -> list[Example]:
    text = page.read_text()
    blocks = re.finditer(r"^```python\n(.*?)^```$", text, re.DOTALL | re.MULTILINE)
    return [Example(block[1], text.count("\n", 0, block.start(1)) + 1) for block in blocks]


@pytest.fixture
def addresses(tmp_path: Path) -> Iterator[dict[str, str]]:
    """The hosts h1 to h3 of the manual are a cluster, its local addresses are free."""
    with Cluster(tmp_path / "cluster") as cluster:
        hosts = {f"h{number}:9001": at for number, at in enumerate(cluster.addresses, 1)}
        local = {f"127.0.0.1:900{number}": at for number, at in enumerate(free_addresses(4), 1)}
        yield hosts | local


@pytest.mark.cluster
@pytest.mark.parametrize("page", [page for page in PAGES if examples(page)], ids=name_of)
def test_examples_run(page, addresses, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DQLITE_HOSTS", ",".join(addresses[f"h{n}:9001"] for n in (1, 2, 3)))
    module = types.ModuleType("manual")
    monkeypatch.setitem(__import__("sys").modules, "manual", module)
    loop = asyncio.new_event_loop()
    try:
        for example in examples(page):
            code = example.code
            if "&secret_file=" in code:  # it needs three processes; see test_embedded_node.py
                continue
            for documented, real in addresses.items():
                code = code.replace(documented, real)
            with contextlib.redirect_stdout(io.StringIO()) as output:
                _run(code, f"{page.name}", example.line, vars(module), loop)
            _check_printed(example, output.getvalue())
    finally:
        loop.run_until_complete(loop.shutdown_asyncgens())
        loop.close()


def _run(code: str, name: str, line: int, scope: dict[str, Any], loop: Any) -> None:
    """Run a block as the prompt of ``python -m asyncio`` would, where `await` is allowed."""
    tree = ast.parse(code)
    ast.increment_lineno(tree, line - 1)
    program = compile(tree, name, "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT, dont_inherit=True)
    running = eval(program, scope)
    if inspect.iscoroutine(running):
        loop.run_until_complete(running)


def _check_printed(example: Example, output: str) -> None:
    """Check that each ``print(...)  # text`` of the block printed that text, in this order."""
    lines = iter(output.splitlines())
    for expected in PRINTED.findall(example.code):
        assert expected in lines, f"{expected!r} was not printed, but:\n{output}"


def table_rows(page: str, heading: str) -> list[list[str]]:
    """The cells of all tables below a heading, up to the next one of its level."""
    text = (ROOT / "docs" / page).read_text()
    section = re.search(rf"^(#+) {heading}\n(.*?)(?=^\1 |\Z)", text, re.DOTALL | re.MULTILINE)
    assert section is not None, f"{page} has no heading {heading!r}"
    rows = [line for line in section[2].splitlines() if line.startswith("| `")]
    return [[cell.strip() for cell in row.strip("|").split(" | ")] for row in rows]


def documented(value: Any) -> str:
    """Return a default as the manual writes it."""
    if value is None:
        return "none"
    return "`" + (f'"{value}"' if isinstance(value, str) else repr(value)) + "`"


@pytest.mark.parametrize("connect", [dqlite.connect, dqlite.aio.connect])
def test_connection_options_match_signature(connect):
    listed = {row[0].strip("`"): row[1] for row in table_rows("options.md", "Connection options")}
    parameters = dict(inspect.signature(connect).parameters)
    del parameters["target"]
    assert list(listed) == list(parameters)
    for name, parameter in parameters.items():
        if name in {"database", "name", "row_factory"} or parameter.default is ...:
            continue
        assert listed[name] == documented(parameter.default), name


@pytest.mark.parametrize("make", [dqlite.create_pool, dqlite.ConnectionPool])
def test_pool_options_match_signature(make):
    listed = {row[0].strip("`"): row[1] for row in table_rows("options.md", "Pool options")}
    parameters = inspect.signature(make).parameters
    own = {
        name: parameter.default
        for name, parameter in parameters.items()
        if name not in inspect.signature(dqlite.connect).parameters and name != "target"
    }
    assert listed == {name: documented(default) for name, default in own.items()}


def test_sqlalchemy_and_django_options_are_documented():
    in_url = {*SQLALCHEMY_OPTIONS, "host", "hosts"}
    for page, heading, names in [
        ("reference/sqlalchemy.md", "URL options", in_url),
        ("reference/django.md", "Options", DJANGO_OPTIONS),
    ]:
        rows = table_rows(page, heading)
        listed = {name.strip("`") for row in rows for name in row[0].split(", ")}
        assert names <= listed, heading


def test_every_exception_is_documented():
    page = (ROOT / "docs/api/exceptions.md").read_text()
    listed = re.findall(r"^### (\w+)\n\n\w", page, re.MULTILINE)  # with a description
    names = set(dqlite.exceptions.__all__) - {"Outcome", "Warning"}
    assert names <= set(listed)


def anchors(document: Path) -> set[str]:
    """The anchors that GitHub gives the headings of a document."""
    text = re.sub(r"^```.*?^```$", "", document.read_text(), flags=re.DOTALL | re.MULTILINE)
    headings = re.findall(r"^#+ (.+)$", text, re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("document", DOCUMENTS, ids=name_of)
def test_links_lead_somewhere(document):
    for target in re.findall(r"\]\((?!https?:)([^)\s]+)\)", document.read_text()):
        path, _, anchor = target.partition("#")
        found = document.parent / path if path else document
        assert found.exists(), target
        assert not anchor or anchor in anchors(found), target


@pytest.mark.parametrize("document", DOCUMENTS, ids=name_of)
def test_named_files_exist(document):
    roots = [ROOT, ROOT / "crates", document.parent]
    named = r"`((?:crates|python|tools|docs|bench|examples|dqlite-[a-z]+)/[\w./-]+)`"
    for path in re.findall(named, document.read_text()):
        assert any((root / path).exists() for root in roots), path


def test_only_upgrades_and_the_changelog_name_earlier_versions():
    for document in DOCUMENTS:
        text = document.read_text()
        commits = re.findall(r"\b(?=\d*[a-f])(?=[a-f]*\d)[0-9a-f]{7,8}\b", text)
        assert set(commits) <= {SUFFIX_OF_A_CREDENTIAL}, document
        if document.name not in {"CHANGELOG.md", "upgrades.md"}:
            assert not re.findall(r"(?:[Vv]ersions? 0\.[12]\b|\b0\.[12]\.0\b)", text), document
