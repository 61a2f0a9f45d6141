"""`dqlite serve --print-unit` describes the node that the same command would run."""

from __future__ import annotations

import shlex
import shutil
import subprocess
from pathlib import Path

import pytest

import dqlite
from dqlite._node.diagnostics import executable

NODE = ["--address", "127.0.0.1:1", "--data-dir", "/var/lib/dqlite/data"]
S3 = "s3://bucket/prod"
SECRET = "hunter2-hunter2-hunter2"


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def print_unit(*words, status=0, **variables):
    command = [executable(), "serve", *words, "--print-unit"]
    done = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
    assert done.returncode == status, done.stderr
    return done


def values(unit, name):
    lines = unit.stdout.splitlines()
    return [line.removeprefix(f"{name}=") for line in lines if line.startswith(f"{name}=")]


def environment(unit):
    return dict(shlex.split(line)[0].split("=", 1) for line in values(unit, "Environment"))


def test_systemd_never_gives_up_and_waits_for_the_disk():
    unit = print_unit(*NODE)
    general, service = unit.stdout.split("[Service]")
    assert "\nStartLimitIntervalSec=0\n" in general
    assert "\nRequiresMountsFor=/var/lib/dqlite/data\n" in general
    assert "\nRestart=on-failure\nRestartSec=2\n" in service


def test_systemd_waits_longer_than_stop_timeout():
    Path("n.toml").write_text("stop_timeout = '5m'")
    for unit, expected in [
        (print_unit(*NODE), "35"),
        (print_unit(*NODE, "n.toml"), "320"),
        (print_unit(*NODE, "--stop-timeout", "1h"), "3620"),
        (print_unit(*NODE, DQLITE_NODE_STOP_TIMEOUT="40.5"), "61"),
    ]:
        assert values(unit, "TimeoutStopSec") == [expected]


def test_service_of_variables_and_relative_paths_is_the_same_node(tmp_path, addresses, until):
    address = addresses(1)[0]
    subprocess.run([executable(), "secret", "new", "secret"], check=True)
    Path("n.toml").write_text("data_dir = 'my data'")
    unit = print_unit("n.toml", DQLITE_NODE_ADDRESS=address, DQLITE_NODE_SECRET_FILE="secret")

    # What systemd does.
    copies, root = tmp_path / "credentials", tmp_path / "root"
    copies.mkdir()
    root.mkdir()
    for line in values(unit, "LoadCredential"):
        name, path = line.split(":", 1)
        shutil.copy(path, copies / name)
    [line] = values(unit, "ExecStart")
    command = shlex.split(line.replace("${CREDENTIALS_DIRECTORY}", str(copies)))

    with subprocess.Popen(command, env=environment(unit), cwd=root) as service:
        try:
            url = f"dqlites://{address}/app?secret_file=secret"
            with until(lambda: dqlite.connect(url)) as conn:
                conn.execute("CREATE TABLE t (a)")
        finally:
            service.terminate()
    assert Path("my data").is_dir()
    assert not list(root.iterdir())


def test_variables_that_the_node_reads_are_carried_over(tmp_path):
    carried = {
        "DQLITE_NODE_ARCHIVE": f"{S3}?credentials=role",
        "DQLITE_NODE_CLUSTER": "127.0.0.1:1, 127.0.0.1:2",
        "AWS_REGION": "eu-west-1",
        "AWS_ROLE_ARN": "arn:aws:iam::1:role/archive",
        "SQLITE_TMPDIR": "/var/lib/dqlite/$sorts",
        "TZ": "Europe/Oslo",
    }
    # A role needs no key, and a flag overrides its variable.
    others = {"AWS_SECRET_ACCESS_KEY": SECRET, "DQLITE_NODE_ADDRESS": "h:2", "EDITOR": "vi"}
    others |= {"DQLITE_NODE_VOTRES": "5", "AWS_WEB_IDENTITY_TOKEN_FILE": "token"}

    unit = print_unit(*NODE, **carried, **others)
    assert environment(unit) == carried | {"AWS_WEB_IDENTITY_TOKEN_FILE": str(tmp_path / "token")}
    assert "DQLITE_NODE_VOTRES is ignored" in unit.stderr
    assert f"cannot read {tmp_path / 'token'}" in unit.stderr


@pytest.mark.parametrize(
    "variables",
    [
        {"DQLITE_SECRET": None},
        {"DQLITE_NODE_SECRET": None},
        {"DQLITE_NODE_ADMIN_TOKEN": SECRET, "DQLITE_NODE_ADMIN_ADDRESS": "127.0.0.1:2"},
        {"DQLITE_NODE_ENV": f'{{"A": "{SECRET}"}}'},
        {"DQLITE_NODE_ARCHIVE": f"{S3}?endpoint=http://me:{SECRET}@127.0.0.1:2"},
        {"AWS_SECRET_ACCESS_KEY": SECRET, "AWS_ACCESS_KEY_ID": "id", "DQLITE_NODE_ARCHIVE": S3},
    ],
    ids=lambda variables: next(iter(variables)),
)
def test_variable_with_a_secret_is_refused_by_name(variables):
    name, value = next(iter(variables.items()))
    if value is None:
        subprocess.run([executable(), "secret", "new", "secret"], check=True)
        value = Path("secret").read_text().strip()

    refusal = print_unit(*NODE, status=64, **(variables | {name: value}))
    assert f"\n  {name}: " in refusal.stderr
    assert refusal.stdout == ""
    assert value not in refusal.stderr


def test_password_in_a_flag_is_refused():
    refusal = print_unit(*NODE, "--archive", f"s3://id:a/{SECRET}@bucket", status=64)
    assert "--archive: remove USER:PASSWORD@" in refusal.stderr


def test_keys_of_s3_can_come_from_a_private_file():
    assert "EnvironmentFile" in print_unit(*NODE, "--archive", S3).stderr

    keys = f"[env]\nAWS_ACCESS_KEY_ID = 'id'\nAWS_SECRET_ACCESS_KEY = '{SECRET}'"
    Path("n.toml").write_text(keys)
    unit = print_unit(*NODE, "n.toml", "--archive", S3, AWS_SECRET_ACCESS_KEY="another")
    assert "AWS" not in unit.stdout + unit.stderr


def test_value_cannot_add_a_setting():
    refusal = print_unit(*NODE, "--archive", "/a\nUser=root", status=64)
    assert "control character" in refusal.stderr
