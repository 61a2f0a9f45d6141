"""The properties of a node, which the synchronous and the asynchronous class share."""

from __future__ import annotations

from pathlib import Path

from dqlite import _native
from dqlite._connect_options import TLS
from dqlite._core.options import Host, SecretTLS
from dqlite._node_types import Engine


class NodeProperties:
    """What a node can tell without waiting."""

    _handle: _native.Node
    _address: str
    _bind_address: str | None
    _cluster: list[str]
    _data_dir: Path
    _tls: TLS | SecretTLS | None

    def _describe(self, other: NodeProperties) -> None:
        """Tell about the same node as `other`."""
        for name in NodeProperties.__annotations__:
            setattr(self, name, getattr(other, name))

    @property
    def id(self) -> int:
        """The id of the node; 0 before the first start, unless it is known already."""
        return self._handle.id

    @property
    def address(self) -> str:
        """The address at which others reach the node."""
        return self._address

    @property
    def bind_address(self) -> str | None:
        """The address to listen on, or None if it is `address`."""
        return self._bind_address

    @property
    def data_dir(self) -> Path:
        """The directory with the data of the node."""
        return self._data_dir

    @property
    def is_running(self) -> bool:
        """Whether the node was started; True also while a crashed process restarts."""
        return self._handle.is_running

    @property
    def state(self) -> str:
        """The state: ``stopped starting forming joining ready failed`` and others."""
        return self._handle.state

    @property
    def role(self) -> str | None:
        """The role in the cluster: ``voter``, ``stand-by``, ``spare`` or None.

        ``dqlite.Role(node.role)`` is the same as `role` in `NodeInfo`.
        """
        return self._handle.role

    @property
    def leader(self) -> str | None:
        """The address of the leader, as far as this node knows."""
        leader = self._handle.leader
        return None if leader is None else leader[1]

    @property
    def is_leader(self) -> bool:
        """Whether this node is the leader, as far as it knows."""
        return self._handle.is_leader

    @property
    def pid(self) -> int | None:
        """The process id of the child process, or None."""
        return self._handle.pid

    @property
    def restarts(self) -> int:
        """The number of restarts since `start`."""
        return self._handle.restarts

    @property
    def engine(self) -> Engine | None:
        """The version and path of libdqlite, once the node process has reported them."""
        engine = self._handle.engine
        return None if engine is None else Engine(*engine)

    @property
    def socket_path(self) -> str | None:
        """The path of the Unix socket for local programs."""
        return self._handle.socket_path

    @property
    def url(self) -> str:
        """The URL for `dqlite.connect`. With TLS it includes the certificate of the node."""
        return self._handle.url

    def connection_targets(self) -> list[Host]:
        """Return the addresses in the order in which they are tried.

        These are the Unix socket of this node, its address, `cluster` and the other members.
        """
        process = self._handle
        socket = process.socket_path
        local = [(socket, self._address)] if socket is not None else []
        return [*local, *dict.fromkeys([self._address, *self._cluster, *process.members])]

    def connection_tls(self) -> TLS | SecretTLS | None:
        """Return the TLS options with which clients connect to this node, or None."""
        return self._tls
