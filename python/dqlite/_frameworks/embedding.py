"""The node that a framework's settings embed: the same settings on each machine of a cluster.

The crate `dqlite` finds this machine among the members, and keeps its node running. This module
decides when a program joins that node. A server does so at once. A command of Django starts no node
for a short task, if the other machines can serve it.
"""

from __future__ import annotations

import json
import os
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final
from urllib.parse import parse_qsl

from dqlite import _native, exceptions
from dqlite._core import platform
from dqlite._core.options import Host, SecretTLS, Security
from dqlite._node.event_thread import logger
from dqlite._node.options import options_json, own_tls, present
from dqlite.connection import connect
from dqlite.node import Node

NODE_PREFIX: Final = "node."
"""In a URL, ``node.weight=2`` gives the node its option ``weight``."""

_SEARCH_TIMEOUT_S: Final = 2.0
_ELECTION_TIMEOUT_S: Final = 10.0
_CLUSTER_TIMEOUT_S: Final = 60.0
"""How long a command waits for the other machines, which may be starting, too."""
_SERVICE_AFTER_S: Final = 10.0
"""A command that runs for so long is a service, such as a task worker, and keeps a node running."""
_RESERVED: Final = ("cluster", "data_dir", "shared", "unix_socket")


class _EmbeddedNode(Node):
    _is_embedded = True


class Embedding:
    """The cluster of some settings, as this machine sees it. It is a target of `connect`."""

    def __init__(
        self, members: Sequence[str], data_dir: Path, tls: Security, options: Mapping[str, Any]
    ) -> None:
        """Check the settings; ProgrammingError names a wrong one. Nothing is started."""
        if reserved := [name for name in _RESERVED if name in options]:
            text = f"the settings decide the node's option {reserved[0]}; remove it"
            raise exceptions.ProgrammingError(text)
        if sockets := [member for member in members if member.startswith("/")]:
            text = f"with data_dir, the hosts are the members, and {sockets[0]} is a socket"
            raise exceptions.ProgrammingError(text)

        self._options = dict(options)
        if isinstance(tls, SecretTLS):
            self._options |= {"secret": tls.text} if tls.text else {"secret_file": tls.file}
        of_node = own_tls(self._options)
        if tls and of_node is None:
            text = "with data_dir, TLS needs a secret, or the node's tls_cert, tls_key and tls_ca"
            raise exceptions.ProgrammingError(text)
        self._tls = tls or of_node

        self._data_dir = data_dir
        self._members = list(members)
        self._address: str | None = self._options.pop("address", None)
        self._has_port = bool(members or self._address or self._options.get("bind_address"))
        if not members:
            self._address = self._address or _native.single_address(data_dir)

        self._socket = str(data_dir / "node.sock")
        self._behind_socket = self._address
        """The member behind the socket, if this program has found its place."""

        self._lock = threading.Lock()
        self._is_serving = self._is_reachable = False
        self._node: Node | None = None

    @property
    def size(self) -> int:
        """The number of members."""
        return max(len(self._members), 1)

    def connection_targets(self) -> list[Host]:
        """Return the socket of this machine's node, and the members."""
        own = self._behind_socket
        if own is None:
            # A client would stay on the socket of a developer's single node, because that leads.
            if _native.stored_address(self._data_dir) in {None, *self._members}:
                return [self._socket, *self._members]
            return [*self._members]

        # A client has not checked whose socket that is. Root's `flush` with the settings for
        # development would reach the member of production that runs in the same data_dir.
        is_unchecked = not self._members and self._node is None
        if self._has_port:
            every: list[Host] = [(self._socket, own), *dict.fromkeys([own, *self._members])]
            return [own] if is_unchecked else every

        if is_unchecked and _native.stored_address(self._data_dir) != own:
            text = (
                f"connect to the single node in {self._data_dir}: that directory has no such "
                "node, or belongs to another user. Run this program as the user of the node"
            )
            raise exceptions.OperationalError(text, outcome="not_sent")
        return [(self._socket, own)]

    def connection_tls(self) -> Security:
        """Return the secret or the certificates."""
        return self._tls

    def serve(self) -> None:
        """Start or join the node, unless this process or its parent has. No leader is needed."""
        if self._is_serving:
            return

        with self._lock:
            if not self._is_serving:
                address, reason = self._find_place(is_command=False)
                if reason is None and address is not None:
                    self._start(address)
                else:
                    _warn_of_no_node(reason)
                self._is_serving = self._is_reachable = True

    def make_reachable(self) -> None:
        """Prepare the first connection of a command. It starts the node if no cluster runs."""
        if self._is_reachable:
            return

        with self._lock:
            if not self._is_reachable:
                self._start_if_needed()
                self._is_reachable = True

    def check_node(self) -> None:
        """Fail with its reason if a single node stays down. A connection would only time out."""
        if self.size == 1 and self._node is not None and self._node.state == "failed":
            try:
                self._node.wait_ready(0)
            except exceptions.NodeNotRunningError as error:
                raise exceptions.OperationalError(str(error), outcome="not_sent") from None

    def after_fork(self) -> None:
        """Replace the lock, which another thread of the parent may have held."""
        self._lock = threading.Lock()

        # `gunicorn --preload --user` loads the application as root, and its workers own the node.
        if self._node is None:
            self._is_serving = False

    def _start_if_needed(self) -> None:
        try:
            address, reason = self._find_place(is_command=True)
        except exceptions.ProgrammingError as error:
            _warn_of_no_node(error)
            return
        if address is None:
            return

        # A misspelled option must fail `migrate`, not the reload that follows. `Node` checks names
        # and types. It opens no file and no archive, whose keys a cron job may lack.
        self._new_node(address)

        if reason is not None:
            if not self._has_leader(_ELECTION_TIMEOUT_S):
                text = f"no leader is found, and {reason}"
                raise exceptions.OperationalError(text, outcome="not_sent")
            _warn_of_no_node(reason)
        elif not self._members:
            # A developer may delete the directory right after the command.
            self._start(address, shared_linger=0)
        elif not self._has_leader(_SEARCH_TIMEOUT_S):
            # `migrate && gunicorn` on all machines has no cluster, at first and after an outage.
            self._wait_for_cluster(self._start(address))
        elif (self._data_dir / "workers.sock").exists():
            self._try_to_join(address)
        else:
            timer = threading.Timer(_SERVICE_AFTER_S, self._become_service, [address])
            timer.daemon = True
            timer.start()

    def _become_service(self, address: str) -> None:
        with self._lock:
            try:
                self._start(address)
            except exceptions.NodeError as error:
                _warn_of_no_node(error)

    def _try_to_join(self, address: str) -> None:
        """Join the node that runs. The command can do without it, because a cluster runs."""
        try:
            self._start(address)
        except exceptions.NodeError as error:
            # `migrate` must end the deployment, because the new server could not start either.
            if isinstance(error, exceptions.NodeStartError) and error.is_rejected:
                raise
            _warn_of_no_node(error)

    @staticmethod
    def _wait_for_cluster(node: Node) -> None:
        try:
            node.wait_ready(_CLUSTER_TIMEOUT_S)
        except exceptions.NoLeaderError as error:
            text = f"{error}. Start the application or this command on the other members, too"
            raise exceptions.OperationalError(text, outcome="not_sent") from error

    def _has_leader(self, timeout: float) -> bool:
        try:
            connect(self, connect_timeout=timeout, consistency="leader").close()
        except exceptions.OperationalError:
            return False
        return True

    def _find_place(self, *, is_command: bool) -> tuple[str | None, str | None]:
        """Return the address of this machine's node, and why this program may not run that node."""
        options = options_json(present({**self._options, "address": self._address}))
        members = ",".join(self._members)
        address, reason = _native.find_place(members, self._data_dir, options, is_command)

        # The socket replaces that address. A command of another user may need the network instead.
        if address is not None and os.access(self._socket, os.W_OK):
            self._behind_socket = address
        return address, reason

    def _start(self, address: str, **defaults: Any) -> Node:
        if self._node is None:
            node = self._new_node(address, **defaults)
            node.start()
            self._node, self._behind_socket = node, address
        return self._node

    def _new_node(self, address: str, **defaults: Any) -> Node:
        # The constructor's own defaults would count as the wishes of this program.
        unnamed: dict[str, Any] = {"busy_timeout_ms": None, "network_latency_ms": None}
        options = unnamed | defaults | self._options
        return _EmbeddedNode(address, self._data_dir, cluster=self._members or None, **options)


def _warn_of_no_node(reason: object) -> None:
    logger.warning("this program runs no node, and is only a client: %s", reason)


_known: Final[dict[str, Embedding]] = {}


def embedding(
    hosts: str | list[Host] | None, data_dir: object, tls: Security, options: Mapping[str, Any]
) -> Embedding:
    """Return the one `Embedding` of these settings in this process."""
    if not isinstance(data_dir, str) or not data_dir:
        text = f"data_dir must be the path of a directory, got {data_dir!r}"
        raise exceptions.ProgrammingError(text)
    path = Path(data_dir).absolute()

    if not hosts:
        _refuse_hosts_of_environment()
    elif isinstance(hosts, str):
        hosts, tls = _without_security(hosts, tls)
    members = _native.Config(hosts).hosts if hosts else []

    security = tuple(tls) if isinstance(tls, tuple) else tls  # the repr hides a secret
    key = repr((members, path, security, sorted(options.items())))
    return _known.get(key) or _known.setdefault(key, Embedding(members, path, tls, options))


def take_node_options(given: dict[str, Any]) -> dict[str, Any]:
    """Remove the options ``node.NAME`` of a URL, and return them as arguments of `Node`."""
    taken: dict[str, Any] = {}
    for name in [name for name in given if name.startswith(NODE_PREFIX)]:
        value = given.pop(name)
        if isinstance(value, str):
            with suppress(ValueError):  # a number, true, false or a list
                value = json.loads(value)
        taken[name.removeprefix(NODE_PREFIX)] = value
    return taken


def _refuse_hosts_of_environment() -> None:
    """Fail if a variable names a cluster, although the settings describe a single node.

    Either choice can be wrong. With the variable's hosts, a developer's `flush` would empty
    production. Without them, three machines of production would each keep a database of their own.
    """
    for name in ("DQLITE_URL", "DQLITE_HOSTS"):
        # A program may take its own URL from there, such as `dqlite:///shop?data_dir=data`.
        target = os.environ.get(name, "").partition("?")[0]
        if target and ":///" not in target:
            text = (
                f"data_dir without hosts means a single node, but the variable {name} names a "
                f"cluster. Nothing was started or contacted. To use the single node, unset {name}. "
                "To be a member of that cluster, put its hosts into HOST or into the engine's URL"
            )
            raise exceptions.ProgrammingError(text)


def _without_security(url: str, given: Security) -> tuple[str, Security]:
    """Take the secret out of a URL. The node needs it, too, and must not start without it."""
    url, _, query = url.partition("?")
    parameters = dict(parse_qsl(query))
    if others := sorted(parameters.keys() - {"secret", "secret_file"}):
        text = f"with data_dir, the URL takes only a secret; make {others[0]} an option"
        raise exceptions.ProgrammingError(text)

    if parameters:
        given = given or SecretTLS(parameters.get("secret"), parameters.get("secret_file"))
    if url.startswith("dqlites://"):
        return url.replace("dqlites", "dqlite", 1), given or True
    return url, given


def _after_fork() -> None:
    for known in _known.values():
        known.after_fork()


platform.call_after_fork(_after_fork)
