"""Converts exceptions of `dqlite` to those of dqlitepy.

The result is an instance of both classes, so that existing except clauses work.
"""

from __future__ import annotations

import contextlib
from collections.abc import Generator
from typing import Final, TypeAlias

import dqlite
from dqlite import exceptions as canonical
from dqlite._exception_bridge import bridge_exception, reclassify
from dqlitepy import exceptions

_Bases: TypeAlias = list[tuple[type[canonical.Error], type[exceptions.DqliteError]]]

_NODE_BASES: Final[_Bases] = [
    (canonical.NoLeaderError, exceptions.NoLeaderError),
    (
        canonical.EngineNotFoundError,
        bridge_exception(exceptions.NodeStartError, exceptions.DqliteLibraryNotFound),
    ),
    (canonical.NodeStartError, exceptions.NodeStartError),
    (canonical.NodeStopError, exceptions.NodeStopError),
    (canonical.NodeAlreadyRunningError, exceptions.NodeAlreadyRunningError),
    (canonical.NodeNotRunningError, exceptions.NodeNotRunningError),
    (
        canonical.LeadershipLostError,
        bridge_exception(exceptions.NodeError, exceptions.ClusterQuorumLostError),
    ),
    (canonical.ClusterError, bridge_exception(exceptions.NodeError, exceptions.ClusterError)),
    (canonical.Error, exceptions.NodeError),
]

_CLIENT_BASES: Final[_Bases] = [
    (canonical.NoLeaderError, exceptions.NoLeaderError),
    (canonical.ClusterError, bridge_exception(exceptions.ClientError, exceptions.ClusterJoinError)),
    (canonical.ConnectionFailedError, exceptions.ClientConnectionError),
    (
        canonical.LeadershipLostError,
        bridge_exception(exceptions.ClientError, exceptions.ClusterQuorumLostError),
    ),
    (canonical.Error, exceptions.ClientError),
]

_UNREACHABLE: Final = {"refused", "timeout", "unreachable", "unresolved", "closed"}
"""Kinds of attempts in which no node responded."""

_OWN_CLUSTER: Final = ("already, not to", "belongs to another cluster")
"""Parts of the errors for a new member whose id is taken, or that has formed a cluster."""

_ADVICE_TO_ADD: Final = (
    "a Node without node_id and cluster forms a cluster of its own, and all such nodes have the "
    "same id. Start the new node on an empty data directory, either with a unique node_id above 1 "
    "and then add it, or with cluster=[addresses of the members], so that it joins by itself"
)

_ADVICE_BY_STATE: Final = {
    "forming": (
        "this node waits for the other nodes of its cluster list. Start them before you open a "
        "database, or start the first node without cluster, and the others with its address in it"
    ),
    "joining": (
        "this node is not a member yet. Start the nodes of its cluster list, or add it to a "
        "running cluster with Client.add"
    ),
}


@contextlib.contextmanager
def node_errors(context: str, node_id: int, node_address: str) -> Generator[None, None, None]:
    """Convert exceptions of the block to NodeError, with the operation and the node."""
    try:
        yield
    except exceptions.DqliteError:
        raise
    except canonical.Error as error:
        old = _convert(error, _NODE_BASES, context)
        if isinstance(old, canonical.NodeError):
            old.node_id = node_id or None
            old.node_address = node_address
        raise old.with_traceback(error.__traceback__) from error.__cause__


@contextlib.contextmanager
def client_errors(
    context: str, base: type[exceptions.ClientError] = exceptions.ClientError
) -> Generator[None, None, None]:
    """Convert exceptions of the block to ClientError (and `base`), with the operation."""
    try:
        yield
    except exceptions.DqliteError:
        raise
    except canonical.Error as error:
        old = reclassify(_convert(error, _CLIENT_BASES, context), base)
        raise old.with_traceback(error.__traceback__) from error.__cause__


@contextlib.contextmanager
def advice_for_add() -> Generator[None, None, None]:
    """Tell the caller of `Client.add` how to start a node that can be added."""
    try:
        yield
    except canonical.ClusterError as error:
        if any(part in error.message for part in _OWN_CLUSTER):
            _append(error, f"; {_ADVICE_TO_ADD}")
        raise


@contextlib.contextmanager
def advice_for_open(node: dqlite.Node) -> Generator[None, None, None]:
    """Tell a caller that finds no leader what a node that has no cluster yet is waiting for."""
    try:
        yield
    except canonical.NoLeaderError as error:
        if advice := _ADVICE_BY_STATE.get(node.state):
            _append(error, f"\n{advice}")
        raise


def _append(error: canonical.Error, text: str) -> None:
    error.message += text
    error.args = (error.message,)


def _convert(error: canonical.Error, bases: _Bases, context: str) -> exceptions.DqliteError:
    base = next(base for kind, base in bases if isinstance(error, kind))
    if isinstance(error, canonical.NoLeaderError) and _quorum_is_lost(error):
        base = bridge_exception(base, exceptions.ClusterQuorumLostError)
    old = reclassify(error, base)
    old.context = context
    if old.code is None:
        old.code = -1
    return old


def _quorum_is_lost(error: canonical.NoLeaderError) -> bool:
    # A node of this process appears twice: with its Unix socket and with its address.
    kinds = [kind for address, kind, _, _ in error.attempts if not address.startswith("/")]
    return sum(kind in _UNREACHABLE for kind in kinds) * 2 > len(kinds) > 1
