"""The generator of the two Python APIs translates its sources, or refuses them."""

from __future__ import annotations

import runpy
from functools import cache
from pathlib import Path
from textwrap import dedent, indent

import pytest

PYTHON = Path(__file__).parents[2]


@cache
def generator():
    return runpy.run_path(PYTHON.parent / "tools/generate-python")


def generated(text, api, source="templates/dqlite/sample.py"):
    code = generator()["generate"](dedent(text), PYTHON / source, PYTHON / "dqlite/sample.py", api)
    header, _, rest = code.partition("\n")
    assert header == f"# Generated from python/{source} by tools/generate-python. Do not edit."
    return rest.strip()


def test_generator_finishes_shared_coroutines_and_calls_the_rest():
    source = """
        from collections.abc import Awaitable, Callable
        from functools import partial

        from dqlite._core import batch
        from dqlite.aio._event_loop import in_thread
        from dqlite.aio.pool import Pool


        class Sample:
            async def __aenter__(self, pool: Pool, fn: Callable[[], Awaitable[int]]):
                'As in ``await dqlite.aio.connect()``.'

                async def work():
                    return await fn()

                await batch.run(self._core, work)  # a comment stays
                await self._inherited(await in_thread(partial(print, 1, end="")))
                async with self._own() as connection:
                    return [row async for row in connection.cursor()]

            def _own(self): ...
    """
    expected = """
        from collections.abc import Callable

        from dqlite._blocking.executor import finish
        from dqlite._core import batch
        from dqlite.pool import ConnectionPool


        class Sample:
            def __enter__(self, pool: ConnectionPool, fn: Callable[[], int]):
                "As in ``dqlite.connect()``."

                async def work():
                    return fn()

                finish(batch.run(self._core, work))  # a comment stays
                finish(self._inherited(print(1, end="")))
                with self._own() as connection:
                    return [row for row in connection.cursor()]

            def _own(self): ...
    """
    assert generated(source, "sync") == dedent(expected).strip()


def test_generator_gives_each_api_its_variants_as_they_are_written():
    source = """
        from templates.marks import ASYNC, async_only, sync_only, sync_positional_only


        @async_only
        async def wait(future):
            await future


        @sync_only
        async def greet():
            return "await Pool"


        @sync_positional_only("rows")
        async def load(rows, size=1 if ASYNC else 2, *, shared=sync_only(True), last=0):
            # For both.
            if ASYNC:
                await wait(rows)
            elif shared:
                print(rows)
            if not ASYNC:
                size += 1
            print(size, flush=sync_only(shared), end="")
    """
    asynchronous = """
        async def wait(future):
            await future


        async def load(rows, size=1, *, last=0):
            # For both.
            await wait(rows)
            print(size, end="")
    """
    synchronous = """
        async def greet():
            return "await Pool"


        def load(rows, /, size=2, *, shared=True, last=0):
            # For both.
            if shared:
                print(rows)
            size += 1
            print(size, flush=shared, end="")
    """
    assert generated(source, "async") == dedent(asynchronous).strip()
    assert generated(source, "sync") == dedent(synchronous).strip()


@pytest.mark.parametrize(
    ("body", "error"),
    [
        ("await x.commit()", r"sample.py:7: it is not known whether `x.commit` blocks"),
        ("await self.inherited()", r"sample.py:7: it is not known whether `self.inherited`"),
        ("await self._fast()", r"sample.py:7: only the asynchronous API has `_fast`"),
        ("await x", r"sample.py:7: `x` is not a call"),
        ("await in_thread(x)", r"sample.py:7: only `in_thread\(partial"),
        ("async with self._core.turn(): ...", r"sample.py:7: .* is asynchronous in both APIs"),
        ("async for _ in x.rows(): ...", r"sample.py:7: it is not known whether `x.rows`"),
        ("async def work(): ...\nx.run(work)", r"sample.py:7: `work` is passed to no shared"),
        ("return anext(x)", r"sample.py:7: `anext` has no translation"),
        ("y: AsyncIterable = x", r"sample.py:7: `AsyncIterable` has no translation"),
        ("if ASYNC and x: ...", r"sample.py:7: ASYNC cannot stand here"),
        ("if x: ...\nelif ASYNC: ...", r"sample.py:8: ASYNC cannot follow `elif`"),
        ("if ASYNC:\n    x = 1 if ASYNC else 2", r"sample.py:8: a variant cannot contain another"),
        ("return x +", r"sample.py gives invalid Python"),
        ("if not ASYNC:\n    await x", r"(?s)sample.py would be wrong.*`await`"),
        ("if ASYNC:\n    y = 1\nreturn y", r"(?s)sample.py would be wrong.*Undefined name `y`"),
        ("def f(): ...\ndef f(): ...", r"(?s)sample.py would be wrong.*Redefinition of unused `f`"),
        ("import asyncio\nasyncio.Lock()", r"sample.py: synchronous code needs `import asyncio`"),
        ("from dqlite.aio._executor import Executor\nExecutor()", r"needs `from dqlite.aio._exec"),
    ],
)
def test_generator_refuses_what_it_cannot_translate(body, error):
    source = dedent("""
        class Sample:
            @async_only
            async def _fast(self): ...

            async def call(self, x):
    """)
    with pytest.raises(generator()["SourceError"], match=error):
        generated(source + indent(body, " " * 8), "sync")


def test_generator_refuses_variants_in_a_module_that_is_imported():
    with pytest.raises(generator()["SourceError"], match="only a template can have variants"):
        generated("from templates.marks import ASYNC\n", "sync", source="dqlite/aio/sample.py")
