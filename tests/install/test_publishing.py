"""The packages can be published: their pages, and the upload to a registry with a rate limit."""

import json
import os
import re
import subprocess
import zipfile
from hashlib import sha256
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

import pytest
from installation import ROOT, example
from signed_mirror import write

# Each crate depends on the next one, so the order of the alphabet is the wrong one.
CRATES = ["crate-a", "crate-b", "crate-c", "crate-d"]


class Registry(HTTPServer):
    """A sparse registry for cargo. `statuses` are its answers to the next uploads."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.statuses = []
        self.records = {}
        self.files = {}

    def add(self, upload):
        size = int.from_bytes(upload[:4], "little")
        crate, file = json.loads(upload[4 : 4 + size]), upload[8 + size :]
        assert crate["name"] not in self.records
        assert all(one["name"] in self.records for one in crate["deps"])

        deps = [one | {"req": one["version_req"]} for one in crate["deps"]]
        self.records[crate["name"]] = crate | {"deps": deps, "cksum": sha256(file).hexdigest()}
        self.files[crate["name"]] = file


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        registry, name = self.server, self.path.rpartition("/")[2]
        if name == "config.json":
            self.answer(200, {"dl": f"{registry.url}/files/{{crate}}", "api": registry.url})
        elif name not in registry.records:
            self.answer(404, {})
        elif self.path.startswith("/files/"):
            self.answer(200, registry.files[name])
        else:
            self.answer(200, registry.records[name])

    def do_PUT(self):
        upload = self.rfile.read(int(self.headers["Content-Length"]))
        status = self.server.statuses.pop(0) if self.server.statuses else 200
        if status == 200:
            self.server.add(upload)
            self.answer(200, {})
        else:
            self.answer(status, {"errors": [{"detail": "refused"}]})

    def answer(self, status, body):
        content = body if isinstance(body, bytes) else json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    def log_message(self, *_):
        pass


@pytest.fixture
def registry():
    with Registry() as registry:
        Thread(target=registry.serve_forever).start()
        yield registry
        registry.shutdown()


@pytest.fixture
def publish(registry, cargo, tmp_path):
    """Runs the command in a workspace of `CRATES`, and of one crate that is not published."""
    members = [*CRATES, "private"]
    write(tmp_path / "Cargo.toml", f'[workspace]\nresolver = "3"\nmembers = {members}'.encode())
    for name, needed in zip(members, [*CRATES[1:], None, None], strict=True):
        manifest = f'[package]\nname = "{name}"\nversion = "1.0.0"\nedition = "2024"\n'
        if name == "private":
            manifest += "publish = false\n"
        if needed:
            source = f'path = "../{needed}", version = "1", registry = "mock"'
            manifest += f"[dependencies]\n{needed} = {{ {source} }}"
        write(tmp_path / name / "Cargo.toml", manifest.encode())
        write(tmp_path / name / "src/lib.rs", b"")

    environment = {
        "PATH": os.environ["PATH"],
        "RUSTUP_HOME": cargo["RUSTUP_HOME"],
        "HOME": str(tmp_path / "home"),
        "CARGO_REGISTRIES_MOCK_INDEX": f"sparse+{registry.url}/index/",
        "CARGO_REGISTRIES_MOCK_TOKEN": "token",
    }
    options = {"cwd": tmp_path, "env": environment, "capture_output": True, "text": True}
    subprocess.run(["cargo", "generate-lockfile"], check=True, **options)
    command = [ROOT / "tools/publish-crates", "--registry", "mock", "--wait", "0"]
    return lambda: subprocess.run(command, check=False, **options)


def test_publishing_waits_for_the_rate_limit(registry, publish):
    registry.statuses = [200, 200, 429, 429, 200, 429]

    done = publish()
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.count("waiting for 0 s") == 3
    assert list(registry.records) == CRATES[::-1]


def test_second_run_resumes_after_another_error(registry, publish):
    registry.statuses = [200, 403]
    failed = publish()
    assert failed.returncode == 1
    assert "a second run skips" in failed.stderr
    assert list(registry.records) == ["crate-d"]

    assert publish().returncode == 0
    assert list(registry.records) == CRATES[::-1]
    assert publish().stdout == "the registry has all crates\n"


def test_wait_ends_if_the_registry_takes_nothing(registry, publish):
    registry.statuses = [429] * 100

    failed = publish()
    assert failed.returncode == 1
    assert "still refuses crate-a" in failed.stderr


def relative_links(page):
    return re.findall(r"\]\((?!https://)[^)]*\)", page)


def test_page_of_the_wheel_stands_alone(wheel):
    with zipfile.ZipFile(wheel) as archive:
        (name,) = [name for name in archive.namelist() if name.endswith(".dist-info/METADATA")]
        metadata = archive.read(name).decode()

    assert "\nSummary: Replicated SQLite" in metadata
    assert example("python", "dqlite.Node(") in metadata
    assert relative_links(metadata) == []


def test_page_of_each_crate_stands_alone():
    command = ["cargo", "metadata", "--no-deps", "--format-version=1"]
    packages = json.loads(subprocess.check_output(command, cwd=ROOT))["packages"]
    published = [package for package in packages if package["publish"] != []]

    assert published
    for package in published:
        assert package["description"], package["name"]
        page = (ROOT / package["manifest_path"]).parent / package["readme"]
        assert relative_links(page.read_text()) == []
