"""Repeats requests in several processes at once, as the workers of a web service do."""

from __future__ import annotations

import gc
import multiprocessing
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from statistics import median
from typing import Any

WARM_UP_REQUESTS, WARM_UP_S = 10, 0.3
"""A new session loads the schema, and its driver prepares statements after some uses."""
START_TIMEOUT_S = 30

Request = Callable[[], object]

inherited: dict[str, Any] = {}
"""What the workers get through `fork`."""


def measure(
    start: Callable[[int], Request], workers: int, seconds: float, pause_s: float = 0
) -> dict[str, float]:
    """The rate and the median time of the requests. `start` gets the number of its worker."""
    context = multiprocessing.get_context("fork")
    inherited.update(start=start, ready=context.Barrier(workers))
    # Otherwise each worker's first collection would copy the pages of all loaded modules.
    gc.freeze()
    with ProcessPoolExecutor(workers, context) as pool:
        running = [pool.submit(work, number, seconds, pause_s) for number in range(workers)]
        results = [one.result() for one in running]

    all_times = [one for times, _ in results for one in times]
    longest_s = max(took for _, took in results)
    return {"median_ms": median(all_times), "per_second": len(all_times) / longest_s}


def work(number: int, seconds: float, pause_s: float) -> tuple[list[float], float]:
    """The milliseconds of each request of one worker, and the seconds until the last has ended."""
    request = inherited["start"](number)
    warm = time.perf_counter() + WARM_UP_S
    for _ in range(WARM_UP_REQUESTS):
        request()
    while time.perf_counter() < warm:
        request()
    inherited["ready"].wait(START_TIMEOUT_S)

    times, start = [], time.perf_counter()
    while (begun := time.perf_counter()) < start + seconds:
        request()
        times.append((time.perf_counter() - begun) * 1000)
        if pause_s:
            time.sleep(pause_s)
    return times, time.perf_counter() - start
