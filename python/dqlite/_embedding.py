"""The node that a framework's settings embed: the same settings on each machine of a cluster.

A server starts the node of its machine, and shares it with its other workers. A command prefers a
cluster that runs already. Its node would keep running beside the restarted server, with the old
version and the old options.
"""

from __future__ import annotations

import hashlib
import ipaddress
import json
import os
import socket
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final
from urllib.parse import parse_qsl

from dqlite import _native, _platform, exceptions
from dqlite._connect_options import Host, SecretTLS, Security
from dqlite._node.event_thread import show_warnings
from dqlite._node_options import own_tls
from dqlite.connection import connect
from dqlite.node import Node

NODE_PREFIX: Final = "node."
"""In a URL, ``node.weight=2`` gives the node its option ``weight``."""

_SEARCH_TIMEOUT_S: Final = 2.0
_ELECTION_TIMEOUT_S: Final = 10.0
_CLUSTER_TIMEOUT_S: Final = 60.0
"""How long a command waits for the other machines, which may be starting, too."""
_SINGLE_PORT: Final = 19001
_RESERVED: Final = ("cluster", "data_dir", "shared", "unix_socket")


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
        if not members:
            self._address = self._address or _single_address(data_dir)

        self._socket = str(data_dir / "node.sock")
        self._behind_socket = self._address
        """The member behind the socket. Without it, a client cannot tell that its node leads."""

        self._lock = threading.Lock()
        self._is_serving = self._is_reachable = False
        self._nodes: list[Node] = []

    @property
    def size(self) -> int:
        """The number of members."""
        return max(len(self._members), 1)

    @property
    def is_open(self) -> bool:
        """Whether other machines could connect without a secret or a certificate."""
        has_secret = os.environ.get("DQLITE_SECRET") or os.environ.get("DQLITE_SECRET_FILE")
        return not (self._tls or has_secret or all(map(_is_loopback, self._members)))

    def connection_targets(self) -> list[Host]:
        """Return the socket of this machine's node, and the members."""
        own = self._behind_socket
        if own is None:
            return [self._socket, *self._members]
        return [(self._socket, own), *dict.fromkeys([own, *self._members])]

    def connection_tls(self) -> Security:
        """Return the secret or the certificates."""
        return self._tls

    def serve(self) -> None:
        """Start or join the node, unless this process or its parent has. No leader is needed."""
        if self._is_serving:
            return

        with self._lock:
            if not self._is_serving:
                # Django configures only its own loggers, so nobody would hear of a full disk.
                show_warnings()
                self._start(self._own_address())
                self._is_serving = self._is_reachable = True

    def make_reachable(self) -> None:
        """Prepare the first connection of a command. It starts the node if no cluster runs."""
        if self._is_reachable:
            return

        with self._lock:
            if not self._is_reachable:
                self._start_if_needed()
                self._is_reachable = True

    def after_fork(self) -> None:
        """Replace the lock, which another thread of the parent may have held."""
        self._lock = threading.Lock()

    def _start_if_needed(self) -> None:
        # A misspelled option must fail `migrate`, not the reload that follows. `Node` checks names
        # and types. It opens no file and no archive, whose keys a cron job may lack.
        own = _own_members(self._members) if self._address is None else [self._address]
        if own:
            self._new_node(own[0])

        # The socket replaces that address. A command of another user may need the network instead.
        if len(own) == 1 and os.access(self._socket, os.W_OK):
            self._behind_socket = own[0]

        # The node of another user would leave files that the server cannot open, as after `sudo`.
        if _is_of_another_user(self._data_dir):
            if self._has_leader(_ELECTION_TIMEOUT_S):
                return
            text = (
                f"no leader is found, and the node in {self._data_dir} belongs to another user. "
                "Start the application, or run this command as that user"
            )
            raise exceptions.OperationalError(text, outcome="not_sent")

        # A developer may delete the directory right after the command, so the node must not linger.
        if not self._members:
            self._start(self._own_address(), shared_linger=0)
            return

        if not own or self._has_leader(_SEARCH_TIMEOUT_S):
            return

        # `migrate && gunicorn` on all machines has no cluster, at first and after an outage.
        node = self._nodes[0] if self._nodes else self._start(self._own_address())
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

    def _own_address(self) -> str:
        if self._address is not None:
            return self._address

        own = _own_members(self._members)
        if len(own) != 1:
            found = f"several members ({', '.join(own)}) have" if own else "no member has"
            text = (
                f"start the node of {', '.join(self._members)}: {found} an address of this "
                "machine. Give the node its option `address`, or leave out data_dir on a machine "
                "that should run no node"
            )
            raise exceptions.ProgrammingError(text)

        # Each machine would take that name for its own, and keep a database of its own.
        if _is_shared_name(own[0]):
            text = (
                f"start the node of {own[0]}: that name also stands for other machines. List each "
                "member by a name of its own"
            )
            raise exceptions.ProgrammingError(text)
        return own[0]

    def _start(self, address: str, **defaults: Any) -> Node:
        node = self._new_node(address, **defaults)
        node.start()
        self._nodes.append(node)
        self._behind_socket = address
        return node

    def _new_node(self, address: str, **defaults: Any) -> Node:
        if _is_hidden(address, self._members):
            defaults["bind_address"] = f"0.0.0.0:{_split(address)[1]}"

        options = defaults | self._options
        return Node(address, self._data_dir, cluster=self._members or None, shared=True, **options)


_known: Final[dict[str, Embedding]] = {}


def embedding(
    hosts: str | list[Host] | None, data_dir: object, tls: Security, options: Mapping[str, Any]
) -> Embedding:
    """Return the one `Embedding` of these settings in this process."""
    if not isinstance(data_dir, str) or not data_dir:
        text = f"data_dir must be the path of a directory, got {data_dir!r}"
        raise exceptions.ProgrammingError(text)
    path = Path(data_dir).absolute()

    # Three machines that ignored these variables would each keep a database of their own.
    target = hosts or os.environ.get("DQLITE_URL") or os.environ.get("DQLITE_HOSTS")
    if isinstance(target, str):
        target, tls = _without_security(target, tls)
    members = _native.Config(target).hosts if target else []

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


def _is_of_another_user(data_dir: Path) -> bool:
    """Look at a file of the node. A volume itself may have any owner."""
    try:
        return (data_dir / "info.yaml").stat().st_uid != os.geteuid()
    except PermissionError:
        return True
    except OSError:
        return False


def _single_address(data_dir: Path) -> str:
    """Return an address on which all workers agree, and which no other project has."""
    first, second, third, *_ = hashlib.sha256(os.fsencode(data_dir.resolve())).digest()
    return f"127.{first % 250 + 1}.{second}.{third % 250 + 1}:{_SINGLE_PORT}"


def _own_members(members: Sequence[str]) -> list[str]:
    return [member for member in members if any(map(_is_own, _resolved(member)))]


def _is_shared_name(member: str) -> bool:
    """Return whether a name has an own and a foreign address of the same family."""
    found = _resolved(member)
    own_families = {ip.version for ip in found if _is_own(ip)}
    return any(ip.version in own_families and not _is_own(ip) for ip in found)


def _is_hidden(address: str, members: Sequence[str]) -> bool:
    """Return whether only this machine gives its own name a loopback address, as Debian does."""
    host, _ = _split(address)
    is_name = host != "localhost" and all(str(ip) != host for ip in _resolved(address))
    return is_name and _is_loopback(address) and not all(map(_is_loopback, members))


def _is_loopback(member: str) -> bool:
    found = _resolved(member)
    return bool(found) and all(ip.is_loopback for ip in found)


def _resolved(member: str) -> list[ipaddress.IPv4Address | ipaddress.IPv6Address]:
    try:
        found = socket.getaddrinfo(*_split(member), type=socket.SOCK_DGRAM)
    except OSError:  # the name of another member may not exist yet
        return []
    return [ipaddress.ip_address(address[0]) for *_, address in found]


def _is_own(ip: ipaddress.IPv4Address | ipaddress.IPv6Address) -> bool:
    # The system chooses an own address as the source for that same address, and sends nothing.
    family = socket.AF_INET if isinstance(ip, ipaddress.IPv4Address) else socket.AF_INET6
    with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
        probe.connect((str(ip), _SINGLE_PORT))
        return ip.is_loopback or ipaddress.ip_address(probe.getsockname()[0]) == ip
    return False


def _split(address: str) -> tuple[str, str]:
    host, _, port = address.rpartition(":")
    return host.strip("[]"), port


def _after_fork() -> None:
    for known in _known.values():
        known.after_fork()


_platform.call_after_fork(_after_fork)
