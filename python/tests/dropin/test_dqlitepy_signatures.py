"""Names, signatures and versions of dqlitepy."""

from __future__ import annotations

import inspect
import re

import pytest

import dqlite
import dqlitepy
from dqlitepy import _ffi

NAMES = """connect dbapi Node Client NodeInfo get_version __version__ DqliteError
DqliteLibraryNotFound NodeError NodeStartError NodeStopError NodeAlreadyRunningError
NodeNotRunningError NodeShutdownError NodeAssertionError ClientError ClientConnectionError
ClientClosedError NoLeaderError ClusterError ClusterJoinError ClusterConfigurationError
ClusterQuorumLostError ResourceError ResourceLeakWarning MemoryError SegmentationFault
SafeErrorHandler safe_operation safe_cleanup handle_c_errors ShutdownSafetyGuard ErrorCode
ErrorSeverity DatabaseError"""


def test_public_names_exist() -> None:
    assert set(NAMES.split()) == set(dqlitepy.__all__)
    assert all(hasattr(dqlitepy, name) for name in dqlitepy.__all__)
    assert dqlitepy.__dqlite_face__ is True


def test_version_names_both_packages() -> None:
    assert dqlitepy.__version__ == f"0.2.0+dqlite.{dqlite.__version__}"


@pytest.mark.parametrize(
    ("function", "recorded"),
    [
        (
            dqlitepy.Node.__init__,
            (
                "(self, address: str, data_dir: str | Path, *, node_id: int | None = None, "
                "bind_address: str | None = None, cluster: list[str] | None = None, "
                "auto_recovery: bool | None = True, busy_timeout_ms: int | None = None, "
                "snapshot_compression: bool | None = None, network_latency_ms: int | None = None) "
                "-> None"
            ),
        ),
        (dqlitepy.Node.start, "(self) -> None"),
        (dqlitepy.Node.stop, "(self) -> None"),
        (dqlitepy.Node.close, "(self) -> None"),
        (dqlitepy.Node.handover, "(self) -> None"),
        (dqlitepy.Node.begin, "(self) -> None"),
        (dqlitepy.Node.commit, "(self) -> None"),
        (dqlitepy.Node.rollback, "(self) -> None"),
        (dqlitepy.Node.open_db, "(self, db_name: str = 'db.sqlite') -> None"),
        (dqlitepy.Node.exec, "(self, sql: str, params: Any = ()) -> tuple[int, int]"),
        (dqlitepy.Node.query, "(self, sql: str, params: Any = ()) -> list[dict[str, Any]]"),
        (dqlitepy.Node.__enter__, "(self) -> Node"),
        (
            dqlitepy.Node.__exit__,
            (
                "(self, exc_type: type[BaseException] | None, exc: BaseException | None, "
                "tb: TracebackType | None) -> None"
            ),
        ),
        (dqlitepy.Client.__init__, "(self, cluster: list[str]) -> None"),
        (dqlitepy.Client.add, "(self, node_id: int, address: str) -> None"),
        (dqlitepy.Client.remove, "(self, node_id: int) -> None"),
        (dqlitepy.Client.cluster, "(self) -> list[NodeInfo]"),
        (dqlitepy.Client.leader, "(self) -> LeaderAddress"),
        (dqlitepy.Client.close, "(self) -> None"),
        (dqlitepy.Client.__enter__, "(self) -> Client"),
        (
            dqlitepy.Client.__exit__,
            (
                "(self, exc_type: type[BaseException] | None, exc_val: BaseException | None, "
                "exc_tb: TracebackType | None) -> None"
            ),
        ),
        (dqlitepy.get_version, "() -> tuple[int, str]"),
        (
            dqlitepy.DqliteError.__init__,
            (
                "(self, code: int, context: str, message: str | None = None, "
                "cause: BaseException | None = None) -> None"
            ),
        ),
        (
            dqlitepy.NodeError.__init__,
            (
                "(self, code: int, context: str, message: str | None = None, "
                "node_id: int | None = None, node_address: str | None = None) -> None"
            ),
        ),
        (
            dqlitepy.safe_operation,
            (
                "(context: str, suppress_errors: bool = False, default_return: Any = None) "
                "-> Generator[None, None, None]"
            ),
        ),
    ],
)
def test_signatures(function, recorded) -> None:
    shown = str(inspect.signature(function)).replace("'", "")
    assert shown == recorded.replace("'", "")


def test_properties_have_docstrings() -> None:
    names = ("address", "bind_address", "data_dir", "id", "is_running")
    properties = [inspect.getattr_static(dqlitepy.Node, name) for name in names]
    for one in (*properties, dqlitepy.Client.cluster_addresses):
        assert isinstance(one, property)
        assert one.__doc__, one.fget


def test_node_info() -> None:
    info = dqlitepy.NodeInfo(1, "h:1", 0)
    assert (info.id, info.address, info.role, info.role_name) == (1, "h:1", 0, "Voter")
    assert repr(info) == "NodeInfo(id=1, address='h:1', role=Voter)"
    assert [dqlitepy.NodeInfo(1, "h:1", n).role_name for n in (1, 2)] == ["StandBy", "Spare"]


def test_get_version_returns_engine_version() -> None:
    number, text = dqlitepy.get_version()
    major, minor, release = map(int, text.split("."))
    assert number == major * 10000 + minor * 100 + release
    assert re.fullmatch(r"\d+\.\d+\.\d+", text)


def test_missing_engine_lists_paths(monkeypatch, tmp_path) -> None:
    monkeypatch.setenv("DQLITE_EXECUTABLE", str(tmp_path / "nowhere"))
    with pytest.raises(dqlitepy.DqliteLibraryNotFound) as info:
        dqlitepy.get_version()
    assert str(tmp_path / "nowhere") in info.value.attempts[0][0]


def test_engine_path_has_no_effect() -> None:
    version = dqlitepy.get_version()
    _ffi.configure("/nowhere")
    assert dqlitepy.get_version() == version
