"""What a container runtime does for a node: it unpacks the image, and runs it in namespaces."""

from __future__ import annotations

import contextlib
import io
import itertools
import json
import os
import shlex
import signal
import subprocess
import tarfile
import time
from pathlib import Path

WAIT_TIMEOUT_S = 120
# The tests themselves are at this address of a bridge.
GATEWAY = "10.88.0.1"
_hosts = itertools.count(2)


def run(*command):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def until(holds):
    deadline = time.monotonic() + WAIT_TIMEOUT_S
    while not (found := holds()):
        assert time.monotonic() < deadline, "it never became true"
        time.sleep(0.2)
    return found


class Image:
    """An OCI archive, unpacked."""

    def __init__(self, archive, root):
        with tarfile.open(archive) as layout:

            def blob(descriptor):
                return layout.extractfile("blobs/" + descriptor["digest"].replace(":", "/")).read()

            manifest = json.loads(blob(json.load(layout.extractfile("index.json"))["manifests"][0]))
            self.config = json.loads(blob(manifest["config"]))["config"]
            for layer in manifest["layers"]:
                with tarfile.open(fileobj=io.BytesIO(blob(layer))) as files:
                    files.extractall(root, numeric_owner=True, filter="tar")
        root.chmod(0o755)
        self.root = root
        self.environment = dict(pair.split("=", 1) for pair in self.config["Env"])


class Sandbox:
    """A network namespace on the bridge, with an IP address that none has had before."""

    def __init__(self):
        number = next(_hosts)
        self.name, self.ip = f"host{number}", f"10.88.{number // 250}.{number % 250 + 2}"
        run("ip", "netns", "add", self.name)
        peer = ["peer", "name", "eth0", "netns", self.name]
        run("ip", "link", "add", self.name, "up", "master", "bridge0", "type", "veth", *peer)
        run("ip", "-n", self.name, "address", "add", f"{self.ip}/16", "dev", "eth0")
        for interface in ("eth0", "lo"):
            run("ip", "-n", self.name, "link", "set", interface, "up")

    def close(self):
        """Packets to the address get no answer from now on."""
        run("ip", "link", "delete", self.name)
        run("ip", "netns", "delete", self.name)


class Container:
    """The image as process 1: not root, without capabilities, on a read-only root.

    `mounts` maps paths in the container to a path outside and to "rw" or "ro".
    """

    def __init__(self, image, sandbox, *, arguments, environment, mounts, log):
        self.environment = image.environment | environment
        self.user = image.config["User"]
        devices = {path: (Path(path), "rw") for path in ("/dev/null", "/dev/urandom")}
        (image.root / "proc").mkdir(exist_ok=True)
        steps = [["mount", "--bind", "-o", "ro", image.root, image.root]]
        steps.append(["mount", "-t", "proc", "proc", image.root / "proc"])
        for place, (source, mode) in (mounts | devices).items():
            target = image.root / place.lstrip("/")
            (target if source.is_dir() else target.parent).mkdir(parents=True, exist_ok=True)
            if not target.exists():
                target.touch()
            steps.append(["mount", "--bind", "-o", mode, source, target])
        command = [*image.config["Entrypoint"], *(arguments or image.config["Cmd"])]
        limits = ["setpriv", "--no-new-privs", "--bounding-set=-all,+setuid,+setgid,+sys_chroot"]
        chroot = ["/usr/sbin/chroot", f"--userspec={self.user}", "--groups=", image.root]
        steps.append(["exec", *limits, *self._with_environment(), *chroot, *command])
        script = "\n".join(shlex.join(map(str, step)) for step in steps)
        namespaces = ["nsenter", f"--net=/run/netns/{sandbox.name}", "unshare", "--mount", "--pid"]
        with log.open("a") as output:
            self.process = subprocess.Popen(
                [*namespaces, "--fork", "sh", "-ec", script],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )
        children = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children")
        # Nothing is there if the process has ended already.
        until(lambda: self._find(children) or self.process.poll() is not None)

    def _find(self, children):
        self.pid = int(children.read_text() or 0)
        return self.pid

    def _with_environment(self):
        return ["env", "-i", *(f"{name}={value}" for name, value in self.environment.items())]

    def execute(self, *command):
        """Run a command as `docker exec` would."""
        user, group = self.user.split(":")
        enter = ["/usr/bin/nsenter", f"--target={self.pid}", "--net", "--mount", "--pid", "--root"]
        command = [*self._with_environment(), *enter, "-S", user, "-G", group, *command]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def stop(self, grace_s):
        """Ask the process to end, and kill it after `grace_s`. Return its exit status."""
        for number, timeout in [(signal.SIGTERM, grace_s), (signal.SIGKILL, WAIT_TIMEOUT_S)]:
            if timeout and self.process.poll() is None:
                with contextlib.suppress(ProcessLookupError, subprocess.TimeoutExpired):
                    os.kill(self.pid, number)
                    self.process.wait(timeout)
        return self.process.wait(WAIT_TIMEOUT_S)
