"""`Client`: members, leader and administration of a cluster."""

from __future__ import annotations

import copy
import enum
from collections.abc import Callable, Iterable
from types import TracebackType
from typing import Any, NamedTuple

from dqlite import _native, exceptions
from dqlite._connect_options import TLS
from dqlite._core import after_fork
from dqlite._core.backup.database_files import fetch
from dqlite._core.options import Host, Secret, Security, Target, chosen_security, security
from dqlite._core.options import hosts as hosts_of
from dqlite._core.transaction_retry import token_finding
from dqlite.connection import Connection, connect

__all__ = [
    "Client",
    "DatabaseInfo",
    "LeaderAddress",
    "NodeInfo",
    "NodeMetadata",
    "Role",
    "SessionInfo",
]


class Role(enum.IntEnum):
    """The role of a node in its cluster.

    It can be made from a number or a name: ``Role("stand-by")``.
    """

    VOTER = 0
    """Stores the data and votes."""
    STANDBY = 1
    """Stores the data and can become a voter."""
    SPARE = 2
    """Stores no data until it gets another role."""

    @classmethod
    def _missing_(cls, value: object) -> Role | None:
        """Accept the names that `NodeInfo.role_name`, `Node.role` and `Node.status` use."""
        if not isinstance(value, str):
            return None
        return cls.__members__.get(value.replace("-", "").upper())

    def __str__(self) -> str:
        """Return the number as text."""
        return str(self.value)


_ROLE_NAMES = {Role.VOTER: "Voter", Role.STANDBY: "StandBy", Role.SPARE: "Spare"}


class NodeInfo(NamedTuple):
    """A member of a cluster."""

    id: int
    address: str
    role: Role

    @property
    def role_name(self) -> str:
        """``"Voter"``, ``"StandBy"`` or ``"Spare"``.

        `Node.role` and `Node.status` have other spellings; compare ``Role(node.role)`` with `role`.
        """
        return _ROLE_NAMES[self.role]

    @property
    def node_id(self) -> int:
        """The same as `id`."""
        return self.id


class NodeMetadata(NamedTuple):
    """Properties that a node reports about itself."""

    failure_domain: int
    weight: int


class DatabaseInfo(NamedTuple):
    """A database of a cluster."""

    name: str
    bytes: int
    """The size of its file."""


class SessionInfo(NamedTuple):
    """A client that has opened a database. Ages are in seconds."""

    id: int
    """The id for ``dqlite cancel`` and ``dqlite kill``."""
    node: str
    peer: str
    """The address of the client, or its process id behind a Unix socket."""
    credential: str | None
    """The subject of the client's certificate."""
    application: str | None
    """The `name` of the connection or pool."""
    database: str
    state: str
    """``"active"``, ``"idle"`` or ``"idle in transaction"``."""
    statement: str | None
    """The running statement, or else the last one, without its values."""
    age: float
    state_age: float
    transaction_age: float | None
    holds_lock: bool
    """Whether the session holds the write lock of its database."""
    waits_for: int | None
    """The session that holds the write lock for which this one waits; 0 if no session holds it.

    None if it does not wait, or only renews a lease or a job.
    """


class LeaderAddress(str):
    """The address of the leader, a `str` with the attributes `address` and `id`."""

    __slots__ = ("id",)

    id: int

    def __new__(cls, address: str, id: int) -> LeaderAddress:
        """Create it from an address and the id of the node."""
        made = super().__new__(cls, address)
        made.id = id
        return made

    @property
    def address(self) -> str:
        """The address as a plain `str`."""
        return str.__str__(self)

    def __reduce__(self) -> tuple[type[LeaderAddress], tuple[str, int]]:
        """Pickle the address with the id."""
        return LeaderAddress, (self.address, self.id)


class Client:
    """Administers a cluster; needs no database and no node of its own::

        with dqlite.Client(["10.0.0.1:9001", "10.0.0.2:9001"]) as client:
            print(client.leader())
            for node in client.cluster():
                print(node.id, node.address, node.role_name)

    Each call finds the leader, sends one request and disconnects; the constructor does no I/O.
    Membership changes are idempotent, so they can be retried after any error. Threads and forked
    processes may share a client. Errors: NoLeaderError if no node leads, ClusterError if a change
    is refused.
    """

    def __init__(
        self,
        target: Target | None = None,
        /,
        *,
        cluster: Iterable[str] | None = None,
        hosts: Iterable[str] | None = None,
        timeout: float = 10.0,
        connect_timeout: float = 10.0,
        tls: TLS | bool | None = None,
        secret: Secret | None = None,
    ) -> None:
        """Set the addresses of some nodes; `cluster` and `hosts` are other names for `target`.

        `timeout` limits each call, `connect_timeout` its search for the leader, both in seconds.
        """
        lists = (None if one is None else list(one) for one in (cluster, hosts))
        given = [one for one in (target, *lists) if one is not None]
        if len(given) > 1:
            text = "give one of target, cluster and hosts"
            raise exceptions.ProgrammingError(text)
        where = given[0] if given else None
        self._closed = True
        self._tls = chosen_security(where, tls, secret)
        self._given = None if where is None else hosts_of(where)
        config = _native.Config(
            self._given,
            connect_timeout=connect_timeout,
            tls=security(where, self._tls),
        )
        self._config = config
        self._timeout = timeout
        self._admin = _native.Admin(config, timeout)
        self._closed = False
        after_fork.register(self)

    @property
    def cluster_addresses(self) -> list[str]:
        """A copy of the known addresses: those given and those learned since."""
        return self._admin.hosts

    def leader(self) -> LeaderAddress:
        """Return the leader's address, a `str` with `.address` and `.id`."""
        node_id, address = self._open().leader()
        return LeaderAddress(address, node_id)

    def cluster(self) -> list[NodeInfo]:
        """Return the members of the cluster."""
        members = self._open().cluster()
        return [NodeInfo(node_id, address, Role(role)) for node_id, address, role in members]

    def add(
        self,
        node_id: int,
        address: str,
        role: int = Role.SPARE,
        *,
        force: bool = False,
        timeout: float | None = None,
    ) -> None:
        """Add a node that runs at `address`, then give it `role`.

        A new voter must answer at its address, unless `force` is set; otherwise this is a
        ClusterError and nothing changes. A voter first receives all data, which may take long:
        `timeout` replaces the timeout of the client for this call.
        """
        admin = self._open()
        if timeout is not None:
            admin = _native.Admin(self._config, timeout)
        admin.add(_whole("node_id", node_id), address, _role(role), force)

    def assign(self, node_id: int, role: int) -> None:
        """Change the role of a member."""
        self._open().assign(_whole("node_id", node_id), _role(role))

    def remove(self, node_id: int, *, force: bool = False) -> None:
        """Remove a member; nothing happens if the id is unknown. A leader hands over first.

        ClusterError for the last voter, and if a majority of the remaining voters would not answer.
        `force` skips the second check.
        """
        self._open().remove(_whole("node_id", node_id), force)

    def transfer(self, node_id: int = 0) -> None:
        """Make another voter the leader; with 0 the leader chooses."""
        self._open().transfer(_whole("node_id", node_id))

    def describe(self, address: str | None = None) -> NodeMetadata:
        """Return failure domain and weight of a node; by default of the leader."""
        return NodeMetadata(*self._open().describe(address))

    def set_weight(self, weight: int, address: str | None = None) -> None:
        """Set the weight of a node, by default of the leader. It is lost when the node restarts."""
        self._open().set_weight(_whole("weight", weight), address)

    def databases(self, *, address: str | None = None) -> list[DatabaseInfo]:
        """Return the databases that have been written to, in the order of their names.

        With `address`, that node answers instead of the leader. It may lag.
        """
        return [DatabaseInfo(*database) for database in self._open().databases(address)]

    def sessions(self, *, address: str | None = None) -> list[SessionInfo]:
        """Return the sessions of all members that answer, or those of the node at `address`."""
        return [SessionInfo(**session) for session in self._open().sessions(address)]

    def drop_database(self, name: str) -> bool:
        """Delete a database on all nodes; return False if there was none.

        The next statement of each of its connections fails.
        """
        return self._open().drop_database(name)

    def copy_database(self, source: str, name: str, *, replace: bool = False) -> None:
        """Make the database `name` a copy of `source`, atomically.

        ClusterError if `source` does not exist, or if `name` has tables and `replace` is not set.
        """
        self._open().copy_database(source, name, replace)

    def dump(self, database: str, *, address: str | None = None) -> dict[str, bytes]:
        """Return the files of a database by name. An upstream leader blocks while it copies.

        With `address`, the files come from that node, whose copy may be older.
        """
        self._open()
        return fetch(self._config, self._timeout, database, address)

    def forget_tokens(self, database: str, older_than: float) -> int:
        """Delete idempotency tokens older than `older_than` seconds; return their number."""
        given: Any = older_than
        if not isinstance(given, (int, float)):
            text = f"older_than must be a number of seconds, not {given!r}"
            raise exceptions.ProgrammingError(text, outcome="not_sent")
        with self.connect(database) as connection:
            try:
                return connection.execute(_native.TOKEN_FORGET, (older_than, -1)).rowcount
            except exceptions.OperationalError as error:
                if token_finding(error) != "no_table":
                    raise
                return 0

    def _cancellable(self, given_up: Callable[[], bool]) -> Client:
        """Return a copy whose calls end when `given_up` returns True."""
        client = copy.copy(self)
        admin = _native.Admin(self._config, self._timeout, given_up)
        client._admin = admin  # noqa: SLF001 - its own class
        return client

    def connect(self, database: str | None = None, **options_: Any) -> Connection:
        """Open a connection to a database of this cluster; options as for `dqlite.connect`."""
        self._open()
        return connect(self, database=database, **options_)

    def connection_targets(self) -> list[Host]:
        """Return the addresses in the order in which they are tried."""
        known = self._admin.hosts
        if isinstance(self._given, list):  # includes Unix sockets, which `hosts` does not contain
            return [*self._given, *known[len(self._given) :]]
        return list(known)

    def connection_tls(self) -> Security:
        """Return the TLS options of the client, or None."""
        return self._tls

    def after_fork(self) -> None:
        """Start without the threads of the parent process. Called in a forked child process."""
        self._admin = _native.Admin(self._config, self._timeout)

    def close(self) -> None:
        """Refuse further use; idempotent."""
        self._closed = True

    def __enter__(self) -> Client:
        """Return the client itself."""
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc_val: BaseException | None,
        exc_tb: TracebackType | None,
    ) -> None:
        """Close it."""
        self.close()

    def __repr__(self) -> str:
        """Return the addresses and the state."""
        status = "closed" if self._closed else "open"
        return f"Client(cluster={self.cluster_addresses!r}, status={status})"

    def _open(self) -> _native.Admin:
        if self._closed:
            text = "client is closed"
            raise exceptions.InterfaceError(text)
        return self._admin


def _role(role: int) -> Role:
    try:
        return Role(role)
    except ValueError:
        text = f"role must be 0 (voter), 1 (stand-by) or 2 (spare), not {role!r}"
        raise exceptions.ProgrammingError(text) from None


def _whole(what: str, number: object) -> int:
    if isinstance(number, int) and 0 <= number < 1 << 64:
        return number
    text = f"{what} must be an unsigned 64-bit integer, not {number!r}"
    raise exceptions.ProgrammingError(text)
