"""Each command works as in the image: no /tmp, no shell, and only /data is writable."""

from __future__ import annotations

import contextlib
import re
import shlex
import subprocess

import pytest

import dqlite
from dqlite._node.diagnostics import executable

pytestmark = pytest.mark.namespaces

# SQLite sorts this in a temporary file.
LARGE_DUMP = """
CREATE TABLE words AS WITH RECURSIVE c(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM c LIMIT 3000)
SELECT hex(randomblob(500)) AS word FROM c;
CREATE INDEX by_word ON words (word);
"""
# In this order, while the node runs. NODE stands for its address.
COMMANDS = [
    "healthcheck /data/node",
    "cluster status NODE",
    "archive list archive",
    "archive verify archive",
    "archive compact archive --keep 7d",
    "restore archive NODE/before --from app",
    "restore archive app -o app.db",
    "restore archive NODE --all --force",
    "restore archive --all --into second --address 127.0.0.1:1",
    "backup NODE/app -o app.db.lz4 --compress",
    "backup NODE --all -o backups",
    "restore app.db.lz4 NODE/unpacked",
    "restore backups NODE --all --force",
    "export NODE/app --table t -o t.csv",
    "export NODE/app -o exported.db",
    "import t.csv NODE/rows --table t",
    "import app.db NODE/pages",
    "import dump.sql NODE/dump",
    "shell NODE/app -e '.backup shell.db'",
    "shell NODE/app -e .dump",
    "copy NODE app trial",
    "drop NODE trial --force",
    "databases NODE",
    "sessions NODE",
    "statements NODE",
    "jobs NODE/app",
    "leases NODE/app",
    "secret issue secret --name reader --read-only",
    "tls init certificates --node 127.0.0.1:1",
    "tls show certificates/ca.pem",
    "wire decode capture",
    "completions bash",
    "man",
    "licenses",
]


class Root:
    """The executable and its libraries. The mounts exist only for the commands."""

    def __init__(self, folder):
        self.data, self.used = folder / "data", set()
        self.data.mkdir()
        self.environment = {"PATH": "/usr/bin:/bin", "DQLITE_SECRET_FILE": "/data/secret"}

        root = folder / "root"
        listed = subprocess.check_output(["ldd", executable()], text=True)
        files = {library: library for library in re.findall(r"/\S+", listed)}
        files["/usr/bin/dqlite"] = executable()
        # Each container runtime adds these.
        files |= {device: device for device in ["/dev/null", "/dev/urandom"]}
        folders = {"/data": self.data, "/proc": "/proc"}
        steps = [["mount", "--bind", "-o", "ro", root, root]]
        for place, source in (files | folders).items():
            target = root / place.lstrip("/")
            (target if place in folders else target.parent).mkdir(parents=True, exist_ok=True)
            target.touch()
            steps.append(["mount", "--rbind", source, target])

        steps.append(["exec", "unshare", f"--root={root}", "--wd=/data", "/usr/bin/dqlite"])
        script = "\n".join(shlex.join(map(str, step)) for step in steps) + ' "$@"'
        self._enter = ["unshare", "--map-root-user", "--mount", "sh", "-ec", script, "sh"]

    @contextlib.contextmanager
    def running(self, line):
        self.used.add(line.split()[0])
        words = [*self._enter, *shlex.split(line)]
        pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
        with subprocess.Popen(words, env=self.environment, text=True, **pipes) as process:
            try:
                yield process
            finally:
                process.kill()

    def run(self, line, text="", status=0):
        with self.running(line) as process:
            printed, said = process.communicate(text)
        assert process.returncode == status, f"{line}: {said}"
        return printed + said


def stop(process):
    process.terminate()
    said = process.communicate()[1]
    assert process.returncode == 0, said


@pytest.mark.long
def test_each_command_works(tmp_path, addresses, until):
    root, (address,) = Root(tmp_path), addresses(1)
    (root.data / "dump.sql").write_text(LARGE_DUMP)
    (root.data / "capture").write_bytes((1).to_bytes(8, "little"))
    root.run("secret new secret")
    url = f"dqlites://{address}/app?secret_file={root.data / 'secret'}"

    with root.running(f"serve --address {address} --data-dir /data/node") as node:
        with until(lambda: dqlite.connect(url)) as conn:
            conn.execute("CREATE TABLE t AS SELECT 'kept' AS word")
        with root.running(f"archive {address} -o archive") as archiver:
            until(lambda: list(root.data.glob("archive/recent/0*")))
            stop(archiver)

        for line in COMMANDS:
            root.run(line.replace("NODE", address))
        root.run(f"import - {address}/piped --table t --format csv", "word\nkept\n")
        for database in ["before", "unpacked", "rows", "pages", "piped"]:
            assert "kept" in root.run(f"shell {address}/{database}", "SELECT word FROM t;")
        for name in ["cancel", "kill"]:
            assert "session 999999" in root.run(f"{name} {address} 999999", status=1)
        assert "feed" in root.run(f"changes {address}/app", status=1)
        stop(node)

    for line in ["doctor node", "convert node", "recover node"]:
        root.run(line)
    assert "42" in root.run("play", "SELECT 42;")
    assert not list(root.data.glob(".dqlite-*"))

    # `serve` has started `node`.
    commands = root.run("--help").split("Commands:")[1].split("\n\n")[0]
    assert set(re.findall(r"^  (\w+)", commands, re.MULTILINE)) - root.used == {"node", "help"}


def test_named_directory_is_never_passed_over(tmp_path):
    root = Root(tmp_path)
    root.environment["TMPDIR"] = "/nowhere"
    assert "/nowhere: No such file" in root.run("play", status=1)
