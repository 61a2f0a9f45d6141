"""The image, and deploy/compose.yaml as Compose itself reads it."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest
from runtime import Container, Sandbox, run, until

ROOT = Path(__file__).parents[2]
TOOLS = Path(os.environ["CONTAINER_TOOLS"])
HOSTS = "127.0.0.1:9001,127.0.0.1:9002,127.0.0.1:9003"


@pytest.fixture
def compose(image, tmp_path):
    """Starts a node of the Compose file by its name."""
    read = [TOOLS / "docker-compose", "--file", ROOT / "deploy/compose.yaml", "config"]
    services = json.loads(run(*read, "--format", "json"))["services"]
    version = image.config["Labels"]["org.opencontainers.image.version"]
    sandbox, started = Sandbox(), []

    def start(name):
        service = services[name]
        assert (service["image"], service["read_only"]) == (f"dqlite:{version}", True)
        assert service["network_mode"] == "service:network"
        [volume] = service["volumes"]
        source = tmp_path / volume["source"]
        if not source.exists():  # A new volume is a copy of its folder in the image.
            run("cp", "-a", image.root / volume["target"].lstrip("/"), source)
        container = Container(
            image,
            sandbox,
            arguments=service.get("command"),
            environment={key: value for key, value in service["environment"].items() if value},
            mounts={volume["target"]: (source, "rw")},
            log=tmp_path / f"{name}.log",
        )
        started.append(container)
        return (
            container,
            lambda: not container.execute(*service["healthcheck"]["test"][1:]).returncode,
        )

    yield start
    for container in started:
        container.stop(0)
    sandbox.close()
    for log in sorted(tmp_path.glob("*.log")):
        print(log.name, log.read_text(), sep="\n")


def test_same_executable_gives_the_same_archive(archive, build_image):
    assert build_image().read_bytes() == archive.read_bytes()


def test_three_containers_outlive_their_first(compose):
    nodes, checks = zip(*map(compose, ["node1", "node2", "node3"]), strict=True)
    until(lambda: all(is_healthy() for is_healthy in checks))
    until(lambda: not nodes[0].execute("dqlite", "cluster", "status", HOSTS).returncode)

    def sql(statement):
        done = nodes[2].execute("dqlite", "shell", f"{HOSTS}/app", "-e", statement)
        assert done.returncode == 0, done.stderr
        return done.stdout

    sql("CREATE TABLE t AS SELECT 'kept' AS word")
    assert nodes[0].stop(15) == 0
    assert "kept" in sql("SELECT word FROM t")
    until(compose("node1")[1])

    process = Path(f"/proc/{nodes[2].pid}")
    status = (process / "status").read_text()
    assert "Uid:\t65532\t65532" in status
    assert f"CapEff:\t{0:016}" in status
    assert os.statvfs(process / "root").f_flag & os.ST_RDONLY
    assert [path.name for path in (process / "root/usr/bin").iterdir()] == ["dqlite"]


def test_wrong_variables_are_explained(image, tmp_path):
    log, sandbox = tmp_path / "log", Sandbox()
    for environment, reason in [
        ({}, "set DQLITE_NODE_ADDRESS"),
        ({"DQLITE_NODE_ADDRESS": "db:9001", "DQLITE_NODE_VOTERS": "2"}, "voters = 2: must be odd"),
    ]:
        options = {"arguments": None, "environment": environment, "mounts": {}, "log": log}
        assert Container(image, sandbox, **options).process.wait() == 64
        assert reason in log.read_text()
    sandbox.close()


def test_workflows_pass_actionlint():
    run(TOOLS / "actionlint", *(ROOT / ".github/workflows").glob("*.yml"))
