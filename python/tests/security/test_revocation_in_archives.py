"""A cluster that is restored from an archive refuses what the original has refused."""

from __future__ import annotations

import subprocess
import sys

import pytest

import dqlite

SECRET = "b7e4a90c52d1436f8e0b6fd93c7a1258"


def command(*words):
    words = [sys.executable, "-m", "dqlite", *map(str, words)]
    done = subprocess.run(words, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


@pytest.mark.long
def test_restore_of_an_earlier_point_keeps_the_newest_revocations(
    addresses, tmp_path, monkeypatch, until
):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DQLITE_SECRET", SECRET)
    (tmp_path / "secret").write_text(SECRET)
    leaked = command("secret", "issue", "secret", "--name", "shop")
    lost, running, seeded = addresses(3)

    with dqlite.Node(lost, "lost") as node, node.connect("app") as conn:
        conn.execute("CREATE TABLE t AS SELECT 7")
    with dqlite.Node(lost, "lost", archive=tmp_path / "archive") as node:
        until(lambda: node.status()["archived_s"])
        command("secret", "revoke", "shop", lost)
        command("secret", "revoke", "mistake", lost)
        command("secret", "revoke", "mistake", lost, "--undo")

    command("restore", "archive", "app", "--point", 1, "--into", "seeded", "--address", seeded)
    with (
        dqlite.Node(running, "running") as first,
        dqlite.Node(seeded, "seeded", archive=tmp_path / "second") as second,
    ):
        command("restore", "archive", running, "--all", "--point", 1)
        for node in first, second:
            assert node.status()["revoked"]["names"] == ["shop"]
            with pytest.raises(dqlite.Error, match="revoked"):
                dqlite.connect(node.address, database="app", secret=leaked)
            with node.connect("app") as conn:
                assert conn.fetchval("SELECT * FROM t") == 7
        until(lambda: second.status()["archived_s"])

    # The seeded node has committed the names of its file.
    (tmp_path / "seeded" / "revoked").unlink()
    with dqlite.Node(seeded, "seeded") as node:
        until(lambda: node.status()["revoked"]["names"] == ["shop"])


def test_file_from_an_archive_has_the_revocations(addresses, tmp_path, monkeypatch, until):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DQLITE_SECRET", SECRET)
    lost, seeded = addresses(2)
    with dqlite.Node(lost, "lost") as node, node.connect("app") as conn:
        conn.execute("CREATE TABLE t AS SELECT 7")
        command("secret", "revoke", "shop", lost)
    with dqlite.Node(lost, "lost", archive=tmp_path / "archive") as node:
        until(lambda: node.status()["archived_s"])

    command("restore", "archive", "app", "-o", "app.db")
    command("restore", "app.db", "app", "--into", "seeded", "--address", seeded)
    with dqlite.Node(seeded, "seeded") as node:
        assert node.status()["revoked"]["names"] == ["shop"]


@pytest.mark.long
def test_refused_restore_revokes_nothing(addresses, tmp_path, monkeypatch, until):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DQLITE_SECRET", SECRET)
    lost, other = addresses(2)
    with dqlite.Node(lost, "lost", archive=tmp_path / "archive") as node:
        with node.connect("app") as conn:
            conn.execute("CREATE TABLE t AS SELECT 7")
        until(lambda: node.status()["archived_s"])
        command("secret", "revoke", "shop", lost)

    def status_of(*words):
        words = [sys.executable, "-m", "dqlite", "restore", "archive", *words]
        return subprocess.run(words, capture_output=True, timeout=120, check=False).returncode

    assert status_of("unknown", "--into", "new", "--address", other) == 1
    assert not (tmp_path / "new" / "revoked").exists()

    with dqlite.Node(other, "other") as node, node.connect("app") as conn:
        conn.execute("CREATE TABLE u (x)")
        assert [status_of(other, "--all"), status_of(other, "app")] == [5, 5]
        assert status_of(other, "unknown") == 1
        assert node.status()["revoked"]["names"] == []

        command("restore", "archive", other, "app", "--force")
        assert node.status()["revoked"]["names"] == ["shop"]

        # A restore that finds all data in place still revokes, but not what was accepted again.
        command("secret", "revoke", "shop", other, "--undo")
        with dqlite.Node(lost, "lost", archive=tmp_path / "archive") as source:
            until(lambda: source.status()["archived_s"])
            command("secret", "revoke", "later", lost)
        command("restore", "archive", other, "--all")
        assert node.status()["revoked"]["names"] == ["later"]

        command("restore", "archive", other, "app", "--point", "1", "--force")
        assert node.status()["revoked"]["names"] == ["later"]


def test_restore_warns_if_damage_may_hide_a_revocation(addresses, tmp_path, monkeypatch, until):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DQLITE_SECRET", SECRET)
    lost, seeded = addresses(2)
    with dqlite.Node(lost, "lost") as node, node.connect("app") as conn:
        conn.execute("CREATE TABLE t AS SELECT 7")
    with dqlite.Node(lost, "lost", archive=tmp_path / "archive") as node:
        until(lambda: node.status()["archived_s"])
        command("secret", "revoke", "shop", lost)

    newest = max((tmp_path / "archive" / "recent").iterdir())
    newest.unlink()
    newest.write_bytes(b"damaged")

    words = ["restore", "archive", "app", "--point", "1", "--into", "new", "--address", seeded]
    words = [sys.executable, "-m", "dqlite", *words]
    done = subprocess.run(words, capture_output=True, text=True, timeout=120, check=True)
    assert "may have revoked a credential" in done.stderr
