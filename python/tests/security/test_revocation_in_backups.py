"""A cluster that is restored from a backup refuses what the original has refused."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

import dqlite
from dqlite._node.diagnostics import executable

SECRET = "b7e4a90c52d1436f8e0b6fd93c7a1258"


def run(*words, status=0):
    words = [executable(), *map(str, words)]
    done = subprocess.run(words, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == status, done.stderr
    return done


def revoked(node):
    return node.status()["revoked"]["names"]


@pytest.fixture
def original(addresses, tmp_path, monkeypatch):
    """The address of a node with the database app. It has revoked the name shop."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DQLITE_SECRET", SECRET)
    Path("secret").write_text(SECRET)
    with dqlite.Node(*addresses(1), "original") as node, node.connect("app") as conn:
        conn.execute("CREATE TABLE t AS SELECT 7")
        run("secret", "revoke", "shop", node.address)
        run("secret", "revoke", "mistake", node.address)
        run("secret", "revoke", "mistake", node.address, "--undo")
        yield node.address


@pytest.mark.parametrize("what", [["app"], ["app", "--compress"], ["--all"]], ids=" ".join)
def test_restore_revokes_the_names_of_the_backup(original, addresses, what):
    leaked = run("secret", "issue", "secret", "--name", "shop").stdout.strip()
    run("backup", original, *what, "-o", "backup")
    running, seeded = addresses(2)

    run("restore", "backup", what[0], "--into", "seeded", "--address", seeded)
    with dqlite.Node(running, "running") as first, dqlite.Node(seeded, "seeded") as second:
        run("secret", "revoke", "later", running)
        run("restore", "backup", running, what[0])
        assert (revoked(first), revoked(second)) == (["later", "shop"], ["shop"])
        for node in first, second:
            with pytest.raises(dqlite.Error, match="revoked"):
                dqlite.connect(node.address, database="app", secret=leaked)


@pytest.mark.parametrize("rights", [[], ["--database", "app"]], ids=["all", "one"])
def test_limited_credential_stores_the_names_if_it_reads_all_databases(
    original, addresses, monkeypatch, rights
):
    issued = run("secret", "issue", "secret", "--name", "backups", "--read-only", *rights)
    with monkeypatch.context() as limited:
        limited.setenv("DQLITE_SECRET", issued.stdout.strip())
        saved = run("backup", original, "app", "-o", "app.db")

    (address,) = addresses(1)
    restored = run("restore", "app.db", "app", "--into", "new", "--address", address)
    with dqlite.Node(address, "new") as node:
        assert revoked(node) == ([] if rights else ["shop"])
    assert ["warning" in it.stderr for it in (saved, restored)] == [bool(rights)] * 2


@pytest.mark.parametrize("what", ["app", "--all"])
def test_names_expire_with_their_backup(original, what):
    run("backup", original, what, "-o", "backups/")
    for old in sorted(Path("backups").iterdir()):
        old.rename(old.with_name(old.name.replace("-20", "-19", 1)))

    run("backup", original, what, "-o", "backups", "--keep", "last=1")
    assert len(list(Path("backups").rglob("*.revoked"))) == 1
    assert not list(Path("backups").glob("*-19*"))


def test_replaced_backup_does_not_keep_the_former_names(original):
    run("backup", original, "app", "-o", "app.db")
    assert Path("app.db.revoked").exists()

    run("secret", "revoke", "shop", original, "--undo")
    run("backup", original, "app", "-o", "app.db", "--force")
    assert not Path("app.db.revoked").exists()


def test_damaged_names_stop_the_restore_until_their_file_is_deleted(original):
    run("backup", original, "app", "-o", "app.db")
    Path("latest.db").symlink_to("app.db")
    Path("app.db.revoked").write_text("{")
    assert "delete that file" in run("restore", "latest.db", original, "copy", status=2).stderr

    Path("app.db.revoked").unlink()
    run("restore", "latest.db", original, "copy")


@pytest.mark.parametrize("what", ["app", "--all"])
def test_restore_skips_a_name_that_the_cluster_has_accepted_again(original, what):
    run("backup", original, what, "-o", "backup")
    run("secret", "revoke", "shop", original, "--undo")
    shop = run("secret", "issue", "secret", "--name", "shop").stdout.strip()

    target = "yesterday" if what == "app" else what
    assert "stays accepted" in run("restore", "backup", original, target).stderr
    with dqlite.connect(original, database="app", secret=shop) as conn:
        assert conn.fetchval("SELECT * FROM t") == 7
