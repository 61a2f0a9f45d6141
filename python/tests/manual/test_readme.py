"""The examples of README.md run unchanged, except for the address."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

from dqlite.testing import free_addresses

README = Path(__file__).parents[3] / "README.md"


def blocks(language: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```$", README.read_text(), re.DOTALL | re.MULTILINE)


def test_first_screen_has_the_commands() -> None:
    first = re.search(r"```sh\n(.*?)```", README.read_text(), re.DOTALL)
    assert first is not None
    assert [line.split("#")[0].strip() for line in first[1].splitlines()] == [
        "make demo",
        "make test",
    ]


def test_imports_of_other_packages_work() -> None:
    (imports,) = (block for block in blocks("python") if "dqlitepy" in block)
    subprocess.run([sys.executable, "-W", "error", "-c", imports], check=True)


def test_python_example_runs(tmp_path: Path) -> None:
    (address,) = free_addresses(1)
    program = tmp_path / "first.py"
    program.write_text(blocks("python")[0].replace("127.0.0.1:9001", address))

    run = subprocess.run(
        [sys.executable, "-W", "error", program],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=50,
        check=False,
    )

    assert run.stderr == ""
    assert run.stdout.splitlines() == ["hello Ada, number 1", "hello Grace, number 2"]
    assert run.returncode == 0


def test_rust_example_is_the_tested_program() -> None:
    example = README.parent / "examples" / "rust" / "quickstart.rs"
    assert blocks("rust") == [example.read_text().split("\n\n", 1)[1]]
