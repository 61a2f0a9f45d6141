"""Connects the native client through a `dial_func`, such as a tunnel or a proxy.

The native client opens its own sockets. For each node address the bridge listens on a Unix socket
in a private directory. It forwards each connection to a stream that the function opens.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
import sys
import tempfile
import threading
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Final, TypeAlias

from dqlite._core import platform
from dqlite._core.options import Host
from dqlite.aio._discovery.leader_request import DialFunc, ask_leader, open_stream
from dqlite.exceptions import ClusterPolicyError, ConnectionFailedError, NotSupportedError

_CHUNK: Final = 64 * 1024
_CLOSE_TIMEOUT_S: Final = 1.0

RedirectPolicy: TypeAlias = Callable[[str], bool]
"""Returns True if the client may connect to an address that a node reported."""


def reject_all(_address: str) -> bool:
    """Reject each address. The native client would connect to it without the `dial_func`."""
    return False


def check_redirect(policy: RedirectPolicy | None, address: str) -> None:
    """Raise ClusterPolicyError if the policy rejects the address of a leader, or fails."""
    if policy is None:
        return

    text = f"redirect to {address} rejected by the redirect policy"
    try:
        answer = policy(address)
    except Exception as error:
        raise ClusterPolicyError(text, address=address, outcome="not_sent") from error
    if not answer:
        raise ClusterPolicyError(text, address=address, outcome="not_sent")


def is_accepted(policy: RedirectPolicy | None, address: str) -> bool:
    """Return whether `check_redirect` lets an address pass."""
    try:
        check_redirect(policy, address)
    except ClusterPolicyError:
        return False
    return True


class DialBridge:
    """Unix sockets that forward to node addresses; for one event loop."""

    def __init__(
        self, dial: DialFunc, dial_timeout: float, redirect_policy: RedirectPolicy | None = None
    ) -> None:
        """Create the directory; no socket is open yet."""
        if platform.IS_WINDOWS:
            text = "dial_func needs Unix sockets; on Windows, connect to the local port of a tunnel"
            raise NotSupportedError(text)
        self._dial = dial
        self._redirect_policy = redirect_policy
        self._dial_timeout = dial_timeout
        self._directory = Path(tempfile.mkdtemp(prefix="dqlite-"))
        self._sockets: dict[str, Path] = {}
        self._servers: list[asyncio.Server] = []
        self._connections: set[asyncio.Task[None]] = set()

    @classmethod
    async def open(
        cls,
        dial: DialFunc,
        dial_timeout: float,
        addresses: Iterable[str],
        redirect_policy: RedirectPolicy | None = None,
    ) -> DialBridge:
        """Return a bridge to these nodes and to the leader that they report."""
        bridge = cls(dial, dial_timeout, redirect_policy)
        try:
            await bridge._open_all(list(addresses))
        except BaseException:
            bridge.close()
            raise
        return bridge

    async def add_leader(self) -> None:
        """Ask the nodes for their leader again, and open a socket for it if it is new."""
        await self._open_all(list(self._sockets))

    def connection_targets(self) -> list[Host]:
        """Return each socket with the address of its node."""
        return [(str(socket), address) for address, socket in self._sockets.items()]

    def close(self) -> None:
        """Close the sockets and all forwarded connections; idempotent."""
        for server in self._servers:
            with contextlib.suppress(RuntimeError):  # the loop may be gone
                server.close()
        for connection in self._connections:
            with contextlib.suppress(RuntimeError):
                connection.cancel()
        shutil.rmtree(self._directory, ignore_errors=True)

    async def _open_all(self, addresses: list[str]) -> None:
        failed: ConnectionFailedError | None = None
        leader = ""
        for address in addresses:
            await self._listen_for(address)
            if not leader:
                try:
                    _, leader = await ask_leader(self._dial, address, self._dial_timeout)
                except ConnectionFailedError as error:
                    failed = error
        if leader:
            if leader not in self._sockets:
                check_redirect(self._redirect_policy, leader)
            await self._listen_for(leader)
        elif failed is not None:
            raise failed

    async def _listen_for(self, address: str) -> None:
        if address in self._sockets:
            return
        socket = self._directory / str(len(self._sockets))
        serve = partial(self._serve, address)
        self._servers.append(await asyncio.start_unix_server(serve, socket))
        self._sockets[address] = socket

    async def _serve(
        self, address: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Forward bytes in both directions until one side closes."""
        running = asyncio.current_task()
        if running is not None:
            self._connections.add(running)
            running.add_done_callback(self._connections.discard)
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(writer.close)
            try:
                node_reader, node_writer = await open_stream(
                    self._dial, address, self._dial_timeout
                )
            except Exception:  # noqa: BLE001 - a table of routes may lack a member
                return  # the native client sees a closed connection
            cleanup.callback(node_writer.close)
            forwards = [_forward(reader, node_writer), _forward(node_reader, writer)]
            tasks = [asyncio.ensure_future(forward) for forward in forwards]
            try:
                await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            finally:
                for task in tasks:
                    task.cancel()


class DialBridgeThread:
    """A `DialBridge` for synchronous connections, in a thread with its own event loop."""

    def __init__(self, dial: DialFunc, dial_timeout: float, addresses: Iterable[str]) -> None:
        """Start the thread and open the bridge."""
        self._process = os.getpid()
        self._bridge: DialBridge | None = None
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._run, name="dqlite-dial", daemon=True)
        self._thread.start()
        opening = DialBridge.open(dial, dial_timeout, addresses)
        try:
            self._bridge = asyncio.run_coroutine_threadsafe(opening, self._loop).result()
        except BaseException:
            self.close()
            raise

    def connection_targets(self) -> list[Host]:
        """Return each socket with the address of its node."""
        return [] if self._bridge is None else self._bridge.connection_targets()

    def close(self) -> None:
        """Close the bridge and end the thread; idempotent."""
        inherited = self._process != os.getpid()
        # While the interpreter exits, daemon threads do not run and cannot be joined.
        if inherited or sys.is_finalizing() or not self._thread.is_alive():
            return
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(_CLOSE_TIMEOUT_S)

    def _run(self) -> None:
        self._loop.run_forever()
        if self._bridge is not None:
            self._bridge.close()
        self._loop.run_until_complete(_cancel_other_tasks())
        self._loop.close()


async def _cancel_other_tasks() -> None:
    others = asyncio.all_tasks() - {asyncio.current_task()}
    for task in others:
        task.cancel()
    await asyncio.gather(*others, return_exceptions=True)


async def _forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.suppress(OSError):
        while chunk := await reader.read(_CHUNK):
            writer.write(chunk)
            await writer.drain()
