"""The constants of dqlite-wire 0.8.0."""

from __future__ import annotations

import sqlite3

import pytest

import dqlite
import dqliteclient
import dqlitewire
from dqlite import wire
from dqlitewire.constants import NodeRole


def test_roles_are_accepted_by_dqliteclient() -> None:
    assert [(role.name, int(role)) for role in dqlitewire.NodeRole] == [
        ("VOTER", 0),
        ("STANDBY", 1),
        ("SPARE", 2),
    ]
    assert dqliteclient.NodeInfo(1, "h:9001", NodeRole.SPARE).role is dqlite.Role.SPARE


def test_codes_have_their_numbers() -> None:
    assert {10250, 10506, 8202, 8458} == dqlitewire.LEADER_ERROR_CODES
    assert dqlitewire.primary_sqlite_code(10250) == dqlitewire.SQLITE_IOERR == 10
    assert dqlitewire.primary_sqlite_code(dqlitewire.DQLITE_PARSE) == dqlitewire.DQLITE_PARSE
    assert dqlitewire.ValueType.BOOLEAN == 11


async def test_server_errors_have_wire_codes(server: dqlite.Node, database: str) -> None:
    async with await dqliteclient.connect(server.address, database=database) as conn:
        with pytest.raises(dqliteclient.OperationalError) as raised:
            await conn.execute("SELECT * FROM missing")
        assert raised.value.code == dqlitewire.SQLITE_ERROR


def test_result_codes_are_those_of_sqlite3() -> None:
    names = [name for name in dqlitewire.__all__ if name.isupper() and hasattr(sqlite3, name)]
    assert len(names) == 33
    assert {"SQLITE_CONSTRAINT_UNIQUE", "SQLITE_FULL"} < set(names)
    for name in names:
        assert getattr(dqlitewire, name) == getattr(sqlite3, name), name


def test_package_has_all_constants_of_its_module() -> None:
    assert set(dqlitewire.constants.__all__) < set(dqlitewire.__all__)
    assert dqlitewire.MAX_ADDRESS_SIZE == dqlitewire.limits.MAX_ADDRESS_SIZE == 256


def test_numbers_of_the_protocol_are_those_on_the_wire() -> None:
    request = wire.encode("QUERY_SQL", sql="SELECT 1")
    assert request[4] == dqlitewire.RequestType.QUERY_SQL

    reply = wire.encode("ROWS", columns=["a"], rows=[(1,)], done=False)
    words = int.from_bytes(reply[:4], "little")
    assert len(reply) == dqlitewire.HEADER_SIZE + words * dqlitewire.WORD_SIZE
    assert reply[4] == dqlitewire.ResponseType.ROWS
    assert int.from_bytes(reply[-8:], "little") == dqlitewire.ROW_PART_MARKER
