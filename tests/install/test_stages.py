"""`make test-all` resumes, and gives a stamp only to a stage that has passed."""

import runpy
import shutil
import signal
import subprocess
import time
from pathlib import Path

import pytest
from installation import ROOT

MAKEFILE = """
good:
	echo "$@$(SEEDS) $$DQLITE_NO_SKIPS" >>target/runs
bad:
	echo $@ >>target/runs; test -e target/mended
endless:
	trap 'touch target/cleaned' INT; sleep 3600 & echo $$! >target/pid; wait
editing:
	echo edited >>source
interrupted:
	kill -INT $$(cut -d ' ' -f 4 /proc/$$PPID/stat); sleep 3600
"""


@pytest.fixture
def checkout(tmp_path):
    (tmp_path / "tools").mkdir()
    shutil.copy(ROOT / "tools/test-all", tmp_path / "tools")
    (tmp_path / "Makefile").write_text(MAKEFILE)
    (tmp_path / ".gitignore").write_text("target\n")
    subprocess.run(["git", "init", "--quiet", tmp_path], check=True)
    return tmp_path


@pytest.fixture
def run(checkout):
    """Runs stages, and returns the verdict of each one that has a result."""
    # Tests in the background would pass an ignored SIGINT on to the stages.
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    run_stages = runpy.run_path(str(checkout / "tools/test-all"))["run_stages"]

    def run(*stages, timeout_s=60):
        run_stages.__globals__.update(STAGE_TIMEOUT_S=timeout_s, STOP_TIMEOUT_S=5)
        return {stage: result.verdict for stage, result in run_stages(list(stages)).items()}

    yield run
    signal.signal(signal.SIGINT, before)


def runs(checkout):
    return (checkout / "target/runs").read_text().splitlines()


def test_second_run_repeats_only_the_failed_stage(checkout, run):
    assert run("bad", "good") == {"bad": "FAILED", "good": "passed"}
    (checkout / "target/mended").touch()

    assert run("bad", "good") == {"bad": "passed", "good": "passed earlier"}
    assert runs(checkout) == ["bad", "good 1", "bad"]


def test_stamps_belong_to_one_state_of_the_sources(checkout, run):
    run("good")
    (checkout / "uncommitted").touch()
    assert run("good") == {"good": "passed"}

    (checkout / "uncommitted").unlink()
    assert run("good") == {"good": "passed earlier"}


def test_stage_during_an_edit_gets_no_stamp(checkout, run):
    assert run("editing", "good") == {}
    assert [file.suffix for file in checkout.glob("target/test-all/*/*")] == [".log"]


def test_variable_of_the_user_makes_no_stage_smaller(checkout, run, monkeypatch):
    monkeypatch.setenv("SEEDS", "1")
    run("good")
    assert runs(checkout) == ["good 1"]


def test_long_stage_fails_and_leaves_no_process(checkout, run):
    assert run("endless", timeout_s=5) == {"endless": "TOO LONG"}
    assert (checkout / "target/cleaned").exists()

    # A background job ignores SIGINT, so this process has needed SIGKILL.
    process = Path("/proc", (checkout / "target/pid").read_text().strip())
    deadline = time.monotonic() + 45
    while (process / "cwd").exists():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def test_ctrl_c_keeps_the_results_so_far(run):
    assert run("good", "interrupted", "bad") == {"good": "passed"}
