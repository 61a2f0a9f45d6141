"""Three members of etcd with default timeouts and TLS between them, through their HTTP gateway."""

from __future__ import annotations

import json
import subprocess
from base64 import b64decode, b64encode
from contextlib import ExitStack, closing
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from typing import Any

from clusters import child, directory, wait_for

from dqlite.testing import free_addresses

REQUEST_TIMEOUT_S = 2.0
"""A request to a member without a leader would otherwise wait for 7 s."""


class Etcd:
    """A cluster that stores numbers as keys."""

    def __init__(self, stack: ExitStack) -> None:
        addresses = free_addresses(6)
        peers, self.clients = addresses[:3], addresses[3:]
        members = ",".join(f"{number}=https://{peer}" for number, peer in enumerate(peers))

        self.processes = []
        for number, (peer, client) in enumerate(zip(peers, self.clients, strict=True)):
            command = ["etcd", "--name", number, "--data-dir", directory(stack), "--peer-auto-tls"]
            command += ["--initial-cluster", members, "--pre-vote"]
            for flag in ("--listen-peer-urls", "--initial-advertise-peer-urls"):
                command += [flag, f"https://{peer}"]
            for flag in ("--listen-client-urls", "--advertise-client-urls"):
                command += [flag, f"http://{client}"]
            self.processes.append(child(stack, command, stderr=subprocess.DEVNULL))
        wait_for(lambda: self.write(-1), "etcd has no leader")

    def pids(self) -> list[int]:
        return [process.pid for process in self.processes]

    def leader_pid(self) -> int:
        for client, process in zip(self.clients, self.processes, strict=True):
            status = ask(client, "maintenance/status", {})
            if status and status.get("leader") == status["header"]["member_id"]:
                return process.pid
        text = "etcd has no leader"
        raise RuntimeError(text)

    def term(self) -> int:
        statuses = [ask(client, "maintenance/status", {}) for client in self.running()]
        return max(int(status["raftTerm"]) for status in statuses if status)

    def numbers(self) -> set[int]:
        every_key = {"key": encode("\0"), "range_end": encode("\0")}
        found = ask(self.running()[0], "kv/range", every_key)
        return {int(b64decode(pair["key"])) for pair in found["kvs"]}

    def write(self, number: int) -> bool:
        running = self.running()
        request = {"key": encode(str(number)), "value": encode("")}
        return ask(running[number % len(running)], "kv/put", request) is not None

    def running(self) -> list[str]:
        members = zip(self.clients, self.processes, strict=True)
        return [client for client, process in members if process.poll() is None]


def encode(text: str) -> str:
    return b64encode(text.encode()).decode()


def ask(address: str, path: str, request: object) -> Any:
    """The reply of a member, or None after a failure."""
    with closing(HTTPConnection(address, timeout=REQUEST_TIMEOUT_S)) as connection:
        try:
            connection.request("POST", f"/v3/{path}", json.dumps(request))
            reply = connection.getresponse()
            return json.load(reply) if reply.status == HTTPStatus.OK else None
        except (OSError, HTTPException):
            return None
