"""Imports between the Python modules run one way, also those for types and inside functions."""

from __future__ import annotations

import ast
import pickle
from functools import cache
from graphlib import TopologicalSorter
from pathlib import Path

import pytest

PYTHON = Path(__file__).parents[2]
MODULES = {
    ".".join(path.relative_to(PYTHON).with_suffix("").parts).removesuffix(".__init__"): path
    for path in PYTHON.glob("dqlite*/**/*.py")
}
NATIVE = "dqlite._native"

# A connection makes the objects of these modules, and they give the connection back to the caller.
# Like a child module in Rust, each may name its parent, but only as a type.
CHILDREN_OF_CONNECTION = {"cursor", "leases", "queues", "statement"}

# Pickles that programs have stored contain these names, so these modules must keep them.
PICKLED = {
    "_change_set": "Change ChangeSet",
    "_connect_options": "TLS",
    "_exception_bridge": "reclassify",
    "_job_record": "JobRecord LeaseHolder",
    "_node_types": "Engine Stopped",
    "_query_log": "LoggedQuery",
    "_statement_batch": "StatementResult",
    "sqlalchemy._errors": "EndedTransactionError ReadOnlyError",
    "sqlalchemy._url": "_URLWithSecrets",
}

# The modules and folders of each package, from the bottom up. Each imports only those before it.
LAYERS = {
    "dqlite": """
        exceptions
        _change_set _connect_options _exception_bridge _job_record _node_types _query_log
        _statement_batch
        _sql
        _core
        _blocking
        wire rows arrow transfer transaction changes watch cursor statement bulk leases queues
        worker connection client codes
        _pool pool
        dbapi types peewee tortoise
        _node node
        _redirect redirect
        aio testing
        _frameworks django sqlalchemy
        __main__
    """,
    "dqlite.django": """
        _harmed_tables _private _raw_rows _settings _sql
        skips features compiler operations introspection schema creation client
        _migrations _transactions
        base
        sqlite3 apps reads retry _schedules tasks _copy management
    """,
    "dqlite.sqlalchemy": """
        _private _url _connection _errors _locking _inserts
        _transactions _migrations _events
        types compiler base aio sqlite retry _alembic
    """,
}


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
    assert "dqlite._core.backup.dump" in imports("dqlite._core.script")  # inside a function
    assert "dqlite.cursor" in imports("dqlite.statement")  # for types
    order = TopologicalSorter({module: imports(module) for module in MODULES}).static_order()
    assert set(order) == set(MODULES)


@pytest.mark.parametrize("package", LAYERS)
def test_no_import_points_to_a_higher_layer(package):
    order = LAYERS[package].split()
    parts = {
        module: module.removeprefix(f"{package}.").partition(".")[0]
        for module in MODULES
        if module.startswith(f"{package}.")
    }
    assert set(parts.values()) == set(order)

    backward = [
        (module, imported)
        for module, part in parts.items()
        for imported in imports(module) & parts.keys()
        if order.index(parts[imported]) > order.index(part)
    ]
    assert backward == []


def test_private_modules_at_the_top_are_those_that_pickles_name():
    private = {path.stem for path in PYTHON.glob("dqlite/_[a-z]*.py")}
    assert private == {module for module in PICKLED if "." not in module}


@pytest.mark.parametrize("module", PICKLED)
def test_names_in_stored_pickles_can_be_loaded(module):
    for name in PICKLED[module].split():
        loaded = pickle.loads(f"cdqlite.{module}\n{name}\n.".encode())
        assert (loaded.__module__, loaded.__name__) == (f"dqlite.{module}", name)
