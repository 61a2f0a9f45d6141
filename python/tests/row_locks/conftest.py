"""Fixtures: a node that also serves HTTP, and a database with two small tables."""

from __future__ import annotations

import contextlib

import pytest

import dqlite
from dqlite.testing import free_addresses

from .database import HOUR, Database


@pytest.fixture(scope="module")
def web_addresses():
    return dict(zip(["http_address", "admin_address"], free_addresses(2), strict=True))


@pytest.fixture(scope="module")
def server(tmp_path_factory, web_addresses):
    """Requests without a timeout of their own, such as a restore, wait for an hour."""
    folder = tmp_path_factory.mktemp("server")
    options = {"busy_timeout_ms": HOUR * 1000, **web_addresses}
    with dqlite.Node(free_addresses(1)[0], folder, **options) as node:
        node.wait_ready(30)
        yield node


@pytest.fixture
def db(server, database, until):
    def failed_replays():
        return server.status()["totals"]["failed_replays"]

    before = failed_replays()
    with contextlib.closing(Database([server.address], database, until)) as db:
        yield db
    assert failed_replays() == before
