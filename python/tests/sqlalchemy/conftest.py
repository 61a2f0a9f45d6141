"""The fixture `engines`, with which one test covers both dialects, sync and asyncio."""

from __future__ import annotations

import asyncio
import inspect
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.util import greenlet_spawn

from dqlite._frameworks.embedding import Embedding
from dqlite.sqlalchemy import url as sa_url


class Engines:
    """Makes engines of one kind. Of an asyncio engine, the test gets the `sync_engine`."""

    def __init__(self, kind: str, target: str) -> None:
        self.is_sqlite, self.is_async = kind.startswith("sqlite"), kind.endswith("aio")
        self.target: Any = target
        self._made: list[sa.Engine] = []

    def __call__(self, query: str = "", **options: Any) -> sa.Engine:
        url = sa_url(self.target, aio=self.is_async)
        if self.is_sqlite:
            url = url.set(drivername="sqlite+dqlite")
        url = url.update_query_string(query)
        if self.is_async:
            self._made.append(create_async_engine(url, **options).sync_engine)
        else:
            self._made.append(sa.create_engine(url, **options))
        return self._made[-1]

    def run(self, test: Any, arguments: dict[str, Any]) -> None:
        """Run a test, and close its engines."""
        try:
            test(**arguments)
        finally:
            for engine in self._made:
                engine.dispose()


@pytest.fixture(params=["dqlite", "dqlite-aio", "sqlite", "sqlite-aio"])
def engines(request: pytest.FixtureRequest, url: str) -> Engines:
    return Engines(request.param, url)


@pytest.fixture
def embedded(tmp_path, monkeypatch):
    """The option ``data_dir``, with the module's node in place of a new one."""
    monkeypatch.setattr(Embedding, "serve", lambda _: None)
    return f"data_dir={tmp_path}"


def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Run a test that uses `engines` as ``AsyncConnection.run_sync`` runs a function."""
    engines: Any = pyfuncitem.funcargs.get("engines")
    if engines is None:
        return None
    test = pyfuncitem.obj
    arguments = {name: pyfuncitem.funcargs[name] for name in inspect.signature(test).parameters}
    asyncio.run(greenlet_spawn(engines.run, test, arguments))
    return True
