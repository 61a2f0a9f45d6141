"""The alert rules and the metrics, checked by Prometheus's own tool."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

import pytest

import dqlite
from dqlite.testing import free_addresses

UNIT_TESTS = Path(__file__).with_name("alert_rules_test.yml")


def promtool(*words: str, cwd: Path | None = None, stdin: str = "") -> None:
    tool = shutil.which("promtool", path=Path(sys.executable).parent) or "promtool"
    done = subprocess.run(
        [tool, *words], cwd=cwd, input=stdin, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr


def command(*words: str) -> str:
    return subprocess.check_output([sys.executable, "-m", "dqlite", *words], text=True)


@pytest.mark.long
@pytest.mark.needs("promtool")
def test_each_rule_passes_its_unit_tests(tmp_path: Path) -> None:
    rules = command("cluster", "alert-rules")
    (tmp_path / "rules.yml").write_text(rules)
    shutil.copy(UNIT_TESTS, tmp_path)
    promtool("check", "rules", "rules.yml", cwd=tmp_path)
    promtool("test", "rules", UNIT_TESTS.name, cwd=tmp_path)
    fired = re.findall(r"alertname: (\w+)\n +exp_alerts:", UNIT_TESTS.read_text())
    assert set(fired) == set(re.findall(r"- alert: (\w+)", rules))


@pytest.mark.needs("promtool")
def test_node_has_valid_metrics_for_all_rules(tmp_path: Path) -> None:
    used = set(re.findall(r"\b(?:dqlite|process)_\w+", command("cluster", "alert-rules")))
    address, admin = free_addresses(2)
    secret = command("secret", "new").strip()
    with dqlite.Node(address, tmp_path / "n", admin_address=admin, secret=secret) as node:
        node.wait_ready(30)
        names = ["x" * 500 + end for end in "ab"]
        for name in names:
            with dqlite.connect(address, database=name, secret=secret) as connection:
                connection.queue('"\\\n').put("x")
                connection.queue('"\\\n').get().reject("useless")
        (tmp_path / "secret").write_text(secret)
        credential = command("secret", "issue", str(tmp_path / "secret"), "--name", "shop").strip()
        dqlite.connect(address, secret=credential).close()
        holder = node.connect("locked", name='"\\\n')
        holder.execute("BEGIN IMMEDIATE")
        with node.connect("locked", busy_timeout=3.1) as writer, pytest.raises(dqlite.BusyError):
            writer.execute("BEGIN IMMEDIATE")
        wanted = used | {f'dqlite_database_size_bytes{{database="{name}"}}' for name in names}
        deadline = time.monotonic() + 30
        while True:
            with urllib.request.urlopen(f"http://{admin}/metrics") as answer:
                metrics = answer.read().decode()
            lines = [line for line in metrics.splitlines() if not line.startswith("#")]
            series = [line.rpartition(" ")[0] for line in lines]
            missing = wanted - {*series, *(one.partition("{")[0] for one in series)}
            if not missing:
                break
            assert time.monotonic() < deadline, missing
            time.sleep(0.2)
        holder.close()
    assert len(set(series)) == len(series)
    promtool("check", "metrics", stdin=metrics)


def test_metrics_name_the_archives_that_were_given_up(tmp_path: Path, until) -> None:
    address, admin = free_addresses(2)

    def given_up(time: str = "[1-9]") -> set[str]:
        with urllib.request.urlopen(f"http://{admin}/metrics") as answer:
            series = rf"^dqlite_archive_given_up_timestamp_seconds(\S*) {time}"
            return set(re.findall(series, answer.read().decode(), re.MULTILINE))

    def node_with(archive: Path | None) -> dqlite.Node:
        return dqlite.Node(address, tmp_path / "n", admin_address=admin, archive=archive)

    old, new = tmp_path / "old", tmp_path / "new"
    with node_with(old) as node:
        until(lambda: node.status()["archive"]["recorded"])
        assert given_up() == {""}
        assert given_up(time="0$") == {f'{{archive="{old}"}}'}

    with node_with(new):
        until(lambda: given_up() == {"", f'{{archive="{old}"}}'})
        assert given_up(time="0$") == {f'{{archive="{new}"}}'}

    with node_with(None):
        command("archive", "forget", address)
        assert given_up() == {"", f'{{archive="{old}"}}', f'{{archive="{new}"}}'}
