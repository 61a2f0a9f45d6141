"""The rules of the client. The synchronous and the asynchronous API share them.

Everything that waits is written once, as a coroutine that uses an `executor.Executor`. The executor
of `dqlite.aio` suspends it. That of `dqlite._blocking` blocks the thread instead, so that
`dqlite._blocking.executor.finish` runs the coroutine to its end without an event loop.
"""
