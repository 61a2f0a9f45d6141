"""Imports between the Python modules run one way, also those for types and inside functions."""

from __future__ import annotations

import ast
from functools import cache
from graphlib import TopologicalSorter
from pathlib import Path

PYTHON = Path(__file__).parents[2]
MODULES = {
    ".".join(path.relative_to(PYTHON).with_suffix("").parts).removesuffix(".__init__"): path
    for path in PYTHON.glob("dqlite*/**/*.py")
}
NATIVE = "dqlite._native"

# A connection makes the objects of these modules, and they give the connection back to the caller.
# Like a child module in Rust, each may name its parent, but only as a type.
CHILDREN_OF_CONNECTION = {"cursor", "leases", "queues", "statement"}


def imported_by(tree: ast.AST) -> list[str]:
    names = []
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            names += [alias.name for alias in node.names]
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, "a relative import"
            for name in (f"{node.module}.{alias.name}" for alias in node.names):
                names.append(name if name in MODULES or name == NATIVE else node.module)
    return [name for name in names if name in MODULES]


@cache
def imports(module: str) -> set[str]:
    package, _, name = module.rpartition(".")
    found = set()
    for node in ast.parse(MODULES[module].read_text()).body:
        is_for_types = isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING"
        may_name_parent = is_for_types and name in CHILDREN_OF_CONNECTION
        found |= set(imported_by(node)) - ({f"{package}.connection"} if may_name_parent else set())
    return found


def test_imports_have_no_cycle():
    assert "dqlite._backup.dump" in imports("dqlite._sql.scripts")  # inside a function
    assert "dqlite.cursor" in imports("dqlite.statement")  # for types
    order = TopologicalSorter({module: imports(module) for module in MODULES}).static_order()
    assert set(order) == set(MODULES)


def test_core_reaches_no_public_module_but_the_exceptions():
    reached = {module for module in MODULES if module.startswith("dqlite._core")}
    while more := set().union(*map(imports, reached)) - reached:
        reached |= more
    assert {name for name in reached if not name.startswith("dqlite._")} == {"dqlite.exceptions"}


def test_deprecated_names_are_imported_only_where_programs_expect_them():
    users = {module for module in MODULES if "dqlite._compat" in imports(module)}
    assert users == {"dqlite.connection", "dqlite.pool", "dqlite.transaction"}
