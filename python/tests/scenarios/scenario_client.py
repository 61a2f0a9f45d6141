"""Runs the calls of a scenario through one of Python's two APIs.

Each line of the input is a call, and gets one line of output. `test_scenarios.py` describes the
calls, and runs each client in a thread.
"""

from __future__ import annotations

import asyncio
import inspect

import dqlite
import dqlite.aio

SHORT_TIMEOUT_S = 0.2


def run(api, owner, url, calls, results):
    """Serve the queue `calls` until it gives an empty line."""
    asyncio.run(Client(api, calls, results).serve(owner, url))


async def done(result):
    return await result if inspect.isawaitable(result) else result


class Client:
    def __init__(self, api, calls, results):
        self.is_async = api == "asyncio"
        self.calls, self.results = calls, results
        self.pool = self.conn = None
        self.blocks = []

    async def serve(self, owner, url):
        if owner == "pool":
            make_pool = dqlite.aio.create_pool if self.is_async else dqlite.ConnectionPool
            self.pool = await done(make_pool(url, min_size=1, max_size=1))
        else:
            self.conn = await done((dqlite.aio if self.is_async else dqlite).connect(url))
        self.results.put("ok")

        try:
            # The event loop runs meanwhile, and notices the end of a session as in a real program.
            while line := await asyncio.to_thread(self.calls.get):
                verb, _, rest = line.partition(" ")
                try:
                    rows = await getattr(self, f"do_{verb}")(rest)
                    self.results.put(" ".join(["ok", *(str(row[0]) for row in rows or ())]))
                except dqlite.Error as error:
                    self.results.put(f"error {error.outcome.value} {error.retry}: {error}")
        finally:
            await done(self.pool.terminate() if self.pool else self.conn.close())

    async def do_query(self, sql):
        return await done((self.conn or self.pool).fetch(sql))

    async def do_hurry(self, sql):
        return await done(self.conn.fetch(sql, timeout=SHORT_TIMEOUT_S))

    async def do_stream(self, sql):
        if self.conn is None:
            return await self.do_query(sql)
        if self.is_async:
            return [row async for row in self.conn.cursor(sql)]
        return list(self.conn.execute(sql))

    async def do_execute(self, sql):
        await done((self.conn or self.pool).execute(sql))

    async def do_many(self, sql):
        await done(self.conn.executemany(sql, [()]))

    async def do_batch(self, sql):
        await done(self.conn.execute_batch([(sql, [])]))

    async def do_begin(self, mode):
        block = self.conn.transaction(mode or "deferred")
        await done(block.__aenter__() if self.is_async else block.__enter__())
        self.blocks.append(block)

    async def do_commit(self, _):
        await self.leave_block(None, None, None)

    async def do_rollback(self, _):
        await self.leave_block(KeyError, KeyError(), None)

    async def leave_block(self, *error):
        block = self.blocks.pop()
        await done(block.__aexit__(*error) if self.is_async else block.__exit__(*error))

    async def do_borrow(self, _):
        self.conn = await done(self.pool.acquire())

    async def do_return(self, _):
        conn, self.conn = self.conn, None
        await done(self.pool.release(conn))
