"""The console page in a real browser."""

from __future__ import annotations

import contextlib
import re
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from selenium import webdriver
from selenium.webdriver.chrome.service import Service
from selenium.webdriver.common.by import By

import dqlite
from dqlite.testing import free_addresses

pytestmark = pytest.mark.cluster

HOSTILE = "<img src=x onerror=alert(1)>\"'&" + "x" * 60
OPTIONS = [
    "--headless=new",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
]


@pytest.fixture(scope="module")
def browser(program: Any) -> Iterator[Any]:
    driver, chromium = program("chromedriver"), program("chromium")
    options = webdriver.ChromeOptions()
    options.binary_location = chromium
    for option in OPTIONS:
        options.add_argument(option)
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    browser: Any = webdriver.Chrome(options=options, service=Service(driver))
    yield browser
    browser.quit()


def eventually(look: Callable[[], bool], what: str) -> None:
    deadline = time.monotonic() + 30
    while not look():
        assert time.monotonic() < deadline, f"no {what}"
        time.sleep(0.1)


def emulate(browser: Any, width: int, scheme: str) -> None:
    scheme_feature = {"name": "prefers-color-scheme", "value": scheme}
    browser.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": [scheme_feature]})
    size = {"width": width, "height": 1200, "deviceScaleFactor": 1, "mobile": False}
    browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)


def test_page_shows_the_cluster(browser: Any, tmp_path: Path) -> None:
    addresses = free_addresses(6)
    cluster, admins = addresses[:3], addresses[3:]
    with contextlib.ExitStack() as stack:
        nodes = [
            stack.enter_context(
                dqlite.Node(
                    address,
                    tmp_path / str(n),
                    cluster=cluster,
                    admin_address=admins[n],
                    ready_grace=0,
                )
            )
            for n, address in enumerate(cluster)
        ]
        for node in nodes:
            node.wait_ready(30, survives=1)
        with dqlite.connect(cluster, database=HOSTILE) as connection:
            connection.execute("CREATE TABLE t (a)")
        leader = next(node for node in nodes if node.is_leader)
        shown = admins[nodes.index(leader)]
        browser.get(f"http://{shown}/")

        def texts(selector: str) -> list[str]:
            # One call, because the page replaces its elements at any time.
            script = "return [...document.querySelectorAll(arguments[0])].map(one => one.innerText)"
            return browser.execute_script(script, selector)

        def text(selector: str) -> str:
            return "".join(texts(selector))

        def leader_is(address: str) -> bool:
            marked = texts(".member.leader")
            return len(marked) == 1 and address in marked[0]

        eventually(lambda: text("#verdict strong") == "Healthy", "verdict")
        eventually(lambda: leader_is(leader.address), "mark of the leader")
        assert len(browser.find_elements(By.CSS_SELECTOR, ".member")) == 3
        figures = r"Position\s+\d+\s+Lag\s+0\s+Disk\s+.* free\s+Memory\s+[\d.]+ MiB of "
        eventually(lambda: len(re.findall(figures, text(".member"))) == 3, "figures of the members")
        eventually(lambda: HOSTILE in text("#databases"), "database")
        assert not browser.find_elements(By.CSS_SELECTOR, "img")

        for width, scheme in [(1280, "light"), (1280, "dark"), (360, "light"), (360, "dark")]:
            emulate(browser, width, scheme)
            overflow = "return document.documentElement.scrollWidth - innerWidth"
            assert browser.execute_script(overflow) <= 0, width
            browser.save_screenshot(tmp_path / f"{width}-{scheme}.png")

        follower = next(node for node in nodes if node is not leader)
        with dqlite.Client(cluster) as client:
            client.transfer(follower.id)
        eventually(lambda: leader_is(follower.address), "new leader")
        eventually(lambda: f"{follower.address} leads" in text("#news"), "event")

        assets = "return performance.getEntriesByType('resource').map(one => one.name)"
        origins = {url.split("/")[2] for url in browser.execute_script(assets) if "//" in url}
        assert origins <= {shown}
        assert browser.get_log("browser") == []
        leader.stop()
        eventually(lambda: text("#fresh").startswith("no answer for"), "notice")
        assert leader_is(follower.address), "the last picture stays"


def test_page_needs_the_token(tmp_path: Path) -> None:
    address, admin = free_addresses(2)
    token = "correct horse battery"
    with dqlite.Node(address, tmp_path / "n", admin_address=admin, admin_token=token):
        request = urllib.request.Request(f"http://{admin}/")
        with pytest.raises(urllib.error.HTTPError, match="401"):
            urllib.request.urlopen(request)
        request.add_header("Authorization", f"Bearer {token}")
        with urllib.request.urlopen(request) as answer:
            assert b"<title>dqlite</title>" in answer.read()
