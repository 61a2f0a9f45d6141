"""A handler of `logging` that cannot keep up with the node."""

from __future__ import annotations

import logging
import re
import subprocess
import sys
import threading

import pytest

import dqlite

LINES = 1500
"""More than the queue holds."""
EXITING_PROGRAM = """
import logging, sys, time, dqlite

class Slow(logging.Handler):
    def emit(self, record):
        print(record.getMessage(), flush=True)
        time.sleep(0.02)

logging.getLogger("dqlite.node").addHandler(Slow())
node = dqlite.Node(sys.argv[1], sys.argv[2], trace_sql="warn")
node.start()
with node.connect("app") as conn:
    for _ in range(200):
        conn.fetchval("SELECT 'marked'")
"""


class BlockedHandler(logging.Handler):
    def __init__(self) -> None:
        super().__init__()
        self.goes_on = threading.Event()
        self.messages: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.goes_on.wait()
        self.messages.append(record.getMessage())


@pytest.fixture
def handler():
    logger, handler = logging.getLogger("dqlite.node"), BlockedHandler()
    logger.addHandler(handler)
    yield handler
    handler.goes_on.set()
    logger.removeHandler(handler)


def delivered(messages: list[str]) -> int:
    return sum("marked" in message for message in messages)


def missed(messages: list[str]) -> int:
    return sum(map(int, re.findall(r"missed (\d+) lines", "\n".join(messages))))


def log_statements(node: dqlite.Node, count: int) -> None:
    with node.connect("app") as conn:
        for _ in range(count):
            conn.fetchval("SELECT 'marked'")


def log_threads() -> set[threading.Thread]:
    return {thread for thread in threading.enumerate() if thread.name == "dqlite-log"}


def test_handler_is_told_how_many_lines_it_has_missed(handler, addresses, tmp_path, until):
    with dqlite.Node(addresses(1)[0], tmp_path, log_level="warn", trace_sql="warn") as node:
        log_statements(node, LINES)
        handler.goes_on.set()
        until(lambda: delivered(handler.messages) + missed(handler.messages) == LINES)
    assert missed(handler.messages) > 0


def test_handler_gets_no_line_twice_after_a_restart(handler, addresses, tmp_path, until):
    before = log_threads()
    node = dqlite.Node(addresses(1)[0], tmp_path, log_level="warn", trace_sql="warn")
    for _ in range(2):
        node.start()
        log_statements(node, 10)
        node.stop()

    handler.goes_on.set()
    until(lambda: log_threads() <= before)
    assert (delivered(handler.messages), missed(handler.messages)) == (20, 0)


def test_handler_is_told_about_the_lines_that_are_left_at_the_exit(addresses, tmp_path):
    program = [sys.executable, "-c", EXITING_PROGRAM, addresses(1)[0], tmp_path]
    messages = subprocess.check_output(program, text=True).splitlines()
    assert delivered(messages) + missed(messages) >= 200
