"""Only the modules `_private.py` use private parts of CPython, SQLAlchemy, Alembic and Django."""

from __future__ import annotations

import ast
import re
import subprocess
import sys
from pathlib import Path

import pytest

PACKAGE = Path(__file__).parents[2] / "dqlite"

OURS = {
    *("_core", "_check_open", "_implicit", "_open_session", "_value_of"),  # of our connections
    *("_declared_types_of", "_reset"),  # of our cursors
    *("_migrations", "_modes"),  # of our Django backend
    *("_fields", "_replace"),  # documented for named tuples
    "_meta",  # documented for models
}
"""The names with an underscore that a module may use although it does not define them."""

INTERPRETER = {"gc", "ctypes", "inspect", "addaudithook", "f_back", "tb_frame", "__code__"}
"""Modules and attributes that lead to the heap, the stack or the C interface."""


def is_private(name: str) -> bool:
    return re.fullmatch(r"_(?!_|dqlite_)\w+", name) is not None


def is_of_self(node: ast.Attribute) -> bool:
    return ast.unparse(node.value) in {"self", "super()"}


def has_other_texts(node: ast.AST) -> bool:
    is_slots = isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == "__slots__"
    return is_slots or isinstance(node, ast.JoinedStr)


def defined_names(nodes: list[ast.AST]) -> set[str]:
    names = set()
    for node in nodes:
        if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)):
            names.add(node.name)
        elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            names.add(node.id)
        elif isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store):
            names.update([node.attr] if is_of_self(node) else [])
    return names


def private_uses(source: str) -> set[str]:
    """Return the private names in a module that are not known to be ours."""
    nodes = list(ast.walk(ast.parse(source)))
    defined = defined_names(nodes)
    not_names = {text for node in nodes if has_other_texts(node) for text in ast.walk(node)}

    used = set()
    for node in nodes:
        if isinstance(node, ast.Attribute):
            if not (node.attr in defined and is_of_self(node)):
                used.add(node.attr)
        elif isinstance(node, ast.Constant):
            if node not in not_names and is_private(str(node.value)):
                used.add(node.value)  # as for `getattr`
        elif isinstance(node, ast.Import):
            used.update(part for alias in node.names for part in alias.name.split("."))
        elif isinstance(node, ast.ImportFrom) and node.module.partition(".")[0] != "dqlite":
            used.update(node.module.split("."), (alias.name for alias in node.names))
    return {name for name in used - OURS if is_private(name) or name in INTERPRETER}


@pytest.mark.parametrize("part", ["_redirect", "sqlalchemy", "django"])
def test_private_parts_are_used_in_one_module(part):
    found = {path: private_uses(path.read_text()) for path in (PACKAGE / part).rglob("*.py")}
    assert found.pop(PACKAGE / part / "_private.py")
    assert {path.name: names for path, names in found.items() if names} == {}


@pytest.mark.parametrize(
    ("source", "name"),
    [
        ("self._stream = request._stream", "_stream"),
        ("def read(self): return self._cursor", "_cursor"),
        ("vars(request).get('_files')", "_files"),
        ("from sqlalchemy.event.registry import _EventKey", "_EventKey"),
        ("from django.db.backends.sqlite3._functions import register", "_functions"),
        ("sys._getframe()", "_getframe"),
        ("import gc", "gc"),
    ],
)
def test_each_form_of_use_is_found(source, name):
    assert private_uses(source) == {name}


OVERRIDES = """
import inspect, sys
import dqlite.{part}.base
from dqlite.{part}._private import OVERRIDDEN

def our_classes():
    for name, module in list(sys.modules.items()):
        if name.startswith("dqlite.{part}.") and not name.endswith("._private"):
            classes = [one for one in vars(module).values() if issubclass(type(one), type)]
            yield from (one for one in classes if one.__module__ == name)

def is_of_library(base):
    return base.__module__.startswith(("{part}", "alembic"))

overridden = set()
for ours in our_classes():
    inherited = {{name for base in ours.__mro__ if is_of_library(base) for name in vars(base)}}
    for name in inherited & vars(ours).keys():
        if name[0] == "_" and name[-1] != "_" and inspect.isroutine(vars(ours)[name]):
            overridden.add(name)

listed = {{name for names in OVERRIDDEN.values() for name in names}}
assert overridden == listed, overridden ^ listed
"""
"""A program of its own, because the import of the backend wraps functions of Django."""


@pytest.mark.parametrize("part", ["sqlalchemy", "django"])
def test_overridden_private_methods_are_listed_for_their_check(part):
    command = [sys.executable, "-c", OVERRIDES.format(part=part)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=50, check=False)
    assert done.returncode == 0, done.stderr
