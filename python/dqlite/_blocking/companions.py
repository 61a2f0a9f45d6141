"""`Companions` for threads: a thread renews leases and jobs."""

from __future__ import annotations

import threading
from collections.abc import Callable, Coroutine
from contextlib import AbstractContextManager, nullcontext
from typing import Any

from dqlite._blocking.executor import BlockingExecutor, finish
from dqlite._connect_options import Options
from dqlite._core import companions


class Companions(companions.Companions):
    """Waits in the calling thread."""

    def after_fork(self) -> None:
        """Start without connections, holds and threads."""
        super().after_fork()
        self._stopped = threading.Event()

    async def sleep(self, seconds: float) -> None:
        """Wait, but return early after `close`."""
        self._stopped.wait(seconds)

    def shielded(self) -> AbstractContextManager[object]:
        """Return a block without effect: threads are not cancelled."""
        return nullcontext()

    def _executor(self, options: Options) -> BlockingExecutor:
        return BlockingExecutor(options)

    def _start(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        threading.Thread(target=lambda: finish(work()), name="dqlite-renewal", daemon=True).start()

    def _stop(self) -> None:
        self._stopped.set()
