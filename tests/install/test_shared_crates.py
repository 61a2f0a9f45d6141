"""`make test` takes the crates that `make demo` has compiled."""

import json
import os
import subprocess
from functools import cache

from installation import ROOT

EXECUTABLE = "-p dqlite-cli -p dqlite-python --features dqlite-python/beside-tests --bin dqlite"
MODULE = "-p dqlite-python --features dqlite-python/beside-tests"
TESTS = "--bins --tests"


def units(arguments):
    """What `cargo build` compiles: the name and features of each unit, by all that defines it."""
    command = ["cargo", "build", "--locked", "-Zunstable-options", "--unit-graph"]
    environment = os.environ | {"RUSTC_BOOTSTRAP": "1"}
    output = subprocess.check_output([*command, *arguments.split()], cwd=ROOT, env=environment)
    graph = json.loads(output)["units"]

    @cache
    def identity(index):
        unit = graph[index]
        own = [unit[key] for key in ["pkg_id", "target", "mode", "profile", "features"]]
        return hash(
            (json.dumps(own), frozenset(identity(it["index"]) for it in unit["dependencies"]))
        )

    return {identity(index): (unit["pkg_id"], unit["features"]) for index, unit in enumerate(graph)}


def test_tests_and_module_share_the_crates_of_the_executable():
    executable = units(EXECUTABLE)
    tests, module = units(TESTS), units(MODULE)

    # Give the crate `dqlite-test-features` the features that differ.
    assert [unit for key, unit in executable.items() if key not in tests] == []
    not_shared = [name for key, (name, _) in executable.items() if key not in module]
    assert len(not_shared) == 1, "the module lacks only the executable itself"
