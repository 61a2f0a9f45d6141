"""The console page in a real browser."""

from __future__ import annotations

import contextlib
import json
import os
import re
import secrets
import signal
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys

import dqlite
from dqlite.testing import free_addresses

pytestmark = [pytest.mark.cluster, pytest.mark.long]

HOSTILE = "<img src=x onerror=alert(1)>\"'&" + "x" * 60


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


def start_cluster(
    stack: contextlib.ExitStack, folder: Path, **options: Any
) -> tuple[list[dqlite.Node], list[str]]:
    """Return three nodes, and the addresses of their admin listeners."""
    addresses = free_addresses(6)
    cluster, admins = addresses[:3], addresses[3:]
    options.update(cluster=cluster, ready_grace=0)
    nodes = [
        stack.enter_context(dqlite.Node(it, folder / str(n), admin_address=admins[n], **options))
        for n, it in enumerate(cluster)
    ]
    for node in nodes:
        node.wait_ready(30, survives=1)
    return nodes, admins


def text_of(browser: Any, selector: str) -> str:
    # One call, because the page replaces its elements at any time.
    script = "return [...document.querySelectorAll(arguments[0])].map(one => one.innerText)"
    return "\n".join(browser.execute_script(script, selector))


def key_of(directory: Path) -> str:
    return (directory / "console.key").read_text().strip()


def log_in(browser: Any, directory: Path) -> None:
    """Enter a wrong key, and then that of the directory."""
    request = f"Enter the key from {directory}/console.key"
    eventually(lambda: request in text_of(browser, "#login"), "request for the key")

    field = browser.find_element(By.ID, "credential")
    field.send_keys("ünknown")
    eventually(lambda: "That key is wrong" in text_of(browser, "#login"), "refusal")
    assert not browser.find_element(By.ID, "sessions").is_displayed()

    field.clear()
    field.send_keys(key_of(directory), Keys.ENTER)
    eventually(lambda: not field.is_displayed(), "admission")


def activity(url: str, token: str | None = None, key: str = "") -> dict[str, Any]:
    """Return the page `/activity`, once it lists a failed job."""
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    headers["Dqlite-Credential"] = key
    request = urllib.request.Request(f"{url}/activity", headers=headers)
    page: dict[str, Any] = {}

    def has_job() -> bool:
        with urllib.request.urlopen(request, timeout=30) as answer:
            page.update(json.load(answer))
        return bool(page["members"] and page["databases"] and page["databases"]["failed_jobs"])

    eventually(has_job, "failed job")
    return page


def test_page_shows_the_cluster(browser: Any, tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        nodes, admins = start_cluster(stack, tmp_path)
        cluster = [node.address for node in nodes]
        with dqlite.connect(cluster, database=HOSTILE) as connection:
            connection.execute("CREATE TABLE t (a)")
        leader = next(node for node in nodes if node.is_leader)
        shown = admins[nodes.index(leader)]
        browser.get(f"http://{shown}/")

        text = partial(text_of, browser)

        def leader_is(address: str) -> bool:
            marked = text(".member.leader")
            return marked.count("★ leader") == 1 and address in marked

        eventually(lambda: text("#verdict strong") == "Healthy", "verdict")
        eventually(lambda: leader_is(leader.address), "mark of the leader")
        assert len(browser.find_elements(By.CSS_SELECTOR, ".member")) == 3
        statistics = r"Position\s+\d+\s+Lag\s+0\s+Disk\s+.* free\s+Memory\s+[\d.]+ MiB of "
        eventually(
            lambda: len(re.findall(statistics, text(".member"))) == 3, "statistics of the members"
        )
        eventually(lambda: HOSTILE in text("#databases"), "database")
        assert text(".rate h2").count("on this node") == 4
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
        assert text("#verdict strong") == "This node does not answer"
        assert browser.title.startswith("This node does not answer")
        assert re.search(f"dqlite cluster status .*{follower.address}", text("#verdict"))
        assert text("#members").count("○ unknown") == 3
        assert re.search(f"was leader\\s+○ unknown\\s+{follower.address}", text("#members"))


def test_page_shows_what_the_commands_know(browser: Any, tmp_path: Path) -> None:
    text = partial(text_of, browser)

    def shows(selector: str, pattern: str) -> None:
        eventually(lambda: bool(re.search(pattern, text(selector), re.DOTALL)), pattern)

    with contextlib.ExitStack() as stack:
        nodes, admins = start_cluster(stack, tmp_path)
        shown, other = (node for node in nodes if not node.is_leader)
        browser.get(f"http://{admins[nodes.index(shown)]}/")
        log_in(browser, tmp_path / str(nodes.index(shown)))
        shows("#sessions", "No client has opened a database")
        assert not browser.find_element(By.ID, "schedules").is_displayed()

        conn = stack.enter_context(shown.connect("app", name=HOSTILE))
        queue, hostile = conn.queue(HOSTILE), re.escape(HOSTILE)
        queue.schedule("tick", cron="* * * * * *")
        queue.get().reject(f"first line\n{HOSTILE}")
        queue.schedule("tick", cron="0 0 1 1 *")
        conn.queue("idle").pause()
        stack.enter_context(conn.lease(HOSTILE))
        conn.execute("SELECT 'a value', 1 AS \"<img src=x>\"")

        shows("#sessions", re.escape(HOSTILE[:64]))
        shows("#statements", "<img src=x>")
        assert "_dqlite_jobs" not in text("#statements")
        browser.find_element(By.CSS_SELECTOR, "#statements input").click()
        shows("#statements", "UPDATE _dqlite_jobs")
        shows("#queues", r"app / idle\s*paused")
        shows("#schedules", rf"tick.*{hostile}.*0 0 1 1 \*.* ago.*failed.*\d{{4}}-.*in \d")
        shows("#leases", rf"{hostile}.*:{os.getpid()}")
        shows("#failed", "first line.*dead letter")

        writer = stack.enter_context(shown.connect("large"))
        writer.execute("BEGIN")
        writer.execute("CREATE TABLE t AS SELECT zeroblob(4000000)")
        shows("#sessions", r"holds the write lock\s*3\.\d MiB written")
        writer.execute("ROLLBACK")

        browser.execute_script("document.querySelector('#failed summary').click()")
        shows("#failed h2, #failed pre", hostile)
        browser.execute_script("document.querySelector('#raw summary').click()")
        shows("#raw pre", '"diagnosis"')
        assert HOSTILE in text("#failed pre")
        assert not browser.find_elements(By.CSS_SELECTOR, "img")
        assert "a value" not in text("main")
        for width in 1280, 360:
            emulate(browser, width, "dark")
            overflow = "return document.documentElement.scrollWidth - innerWidth"
            assert browser.execute_script(overflow) <= 0, width

        # No cell may lie beyond the edge of a narrow window.
        edges = """return [...document.querySelectorAll("#queues td, #leases td")]
            .map(it => it.getBoundingClientRect().right)"""
        assert 0 < max(browser.execute_script(edges)) <= 360

        other.stop()
        shows("#sessions", f"{re.escape(HOSTILE[:64])}.*{other.address} is left out")
        browser.get("about:blank")


def test_pages_say_that_the_token_has_changed(visit: Any, tmp_path: Path) -> None:
    address, admin = free_addresses(2)
    file = tmp_path / "token"
    file.touch(0o600)
    options: dict[str, Any] = {"admin_token_file": file}
    file.write_text("the-first-token-of-this-node")
    with dqlite.Node(address, tmp_path / "node", admin_address=admin, **options):
        page = visit(f"http://ada:the-first-token-of-this-node@{admin}/")
        page.shows("#members", "online")
        file.write_text("the-second-token-of-this-node")
        page.shows("#verdict", "This node refuses the token.*Reload the page")
        assert page.browser.title.startswith("This node refuses the token")
        assert "online" not in page.text("#members")

        page = visit(f"http://ada:the-second-token-of-this-node@{admin}/query")
        page.shows("#tables", "no database yet")
        file.write_text("the-third-token-of-this-node")
        page.shows("#trouble", "This node refuses the token.*Reload the page")


def test_page_doubts_its_facts_after_a_hang_and_a_sleep(visit: Any, tmp_path: Path) -> None:
    address, admin = free_addresses(2)
    with dqlite.Node(address, tmp_path, admin_address=admin) as node:
        page = visit(f"http://{admin}/")
        page.shows("#members", "online")

        # The machine wakes up an hour later.
        wake_up = """
            const now = Date.now;
            Date.now = () => now() + 3600000;
            document.dispatchEvent(new Event("visibilitychange"));
            return document.querySelector("main").innerText;
        """
        shown = page.browser.execute_script(wake_up)
        assert "Out of date" in shown
        assert "online" not in shown
        page.shows("#members", "online")

        pid = node.pid
        assert pid
        os.kill(pid, signal.SIGSTOP)
        try:
            page.shows("#verdict", "This node does not answer.*timed out")
            assert "online" not in page.text("#members")
        finally:
            os.kill(pid, signal.SIGCONT)
        page.shows("#members", "online")


def test_selection_and_focus_outlast_a_refresh(visit: Any, tmp_path: Path, until: Any) -> None:
    address, admin = free_addresses(2)
    with (
        dqlite.Node(address, tmp_path, admin_address=admin) as node,
        node.connect("app", busy_timeout=600) as writer,
        ThreadPoolExecutor() as threads,
        node.connect("app") as holder,
    ):
        holder.execute("BEGIN IMMEDIATE")
        holder.execute(f"CREATE TABLE {'a' * 200} (a)")
        threads.submit(writer.execute, "CREATE TABLE other (a)")
        page = visit(f"http://{admin}/")
        page.log_in()
        run = page.browser.execute_script

        def wait_for_other_banner() -> None:
            before = page.text("#verdict")
            until(lambda: page.text("#verdict") != before)

        command = page.shows("#verdict", r"dqlite kill \S+ \d+")[0]
        page.shows("#sessions summary", "CREATE TABLE")
        run("document.querySelector('#sessions summary').focus()")
        run("window.focused = document.activeElement")
        wait_for_other_banner()
        assert run("return document.activeElement === focused && focused.matches('summary')")

        run("getSelection().selectAllChildren(document.querySelector('#verdict code'))")
        wait_for_other_banner()
        assert run("return getSelection().toString()") == command


@pytest.mark.parametrize("has_secret", [False, True])
def test_token_opens_no_data(tmp_path: Path, has_secret: bool) -> None:
    address, admin = free_addresses(2)
    token, secret = "correct horse battery", secrets.token_hex(32) if has_secret else None
    options: dict[str, Any] = {"admin_address": admin, "admin_token": token, "secret": secret}
    with (
        dqlite.Node(address, tmp_path, **options),
        dqlite.connect(address, database="app", secret=secret) as conn,
    ):
        with conn.lease("held") as lease:
            lease.publish("private value")
            conn.queue("q").schedule("s", "private payload", every=3600)
            conn.queue("q").put("private payload", key="private key")
            conn.queue("q").get().fail(KeyError("ada"))
            page = activity(f"http://{admin}", token)

        if not has_secret:
            with_key = activity(f"http://{admin}", token, key_of(tmp_path))
            assert with_key["databases"]["failed_jobs"][0]["error"] == "KeyError: 'ada'"

        with pytest.raises(urllib.error.HTTPError, match="401"):
            activity(f"http://{admin}")

    (job,) = page["databases"]["failed_jobs"]
    assert job["error"] == "KeyError"
    assert [it["name"] for it in page["databases"]["leases"]["rows"]] == ["held"]
    assert "private" not in json.dumps(page)
    assert {bool(it["credential"]) for it in page["members"]["sessions"]} == {has_secret}


def test_failure_with_the_text_of_a_cancellation_is_listed(tmp_path: Path) -> None:
    address, admin = free_addresses(2)
    with dqlite.Node(address, tmp_path, admin_address=admin) as node, node.connect("app") as conn:
        queue = conn.queue("q", backoff=3600)
        rejected, retrying, cancelled, retried = (queue.put(it) for it in range(4))
        queue.get().reject("cancelled")
        queue.get().fail("cancelled")
        running = queue.get()
        assert (running.id, queue.cancel(cancelled)) == (cancelled, True)
        assert (queue.cancel(retried), queue.retry(retried)) == (True, True)
        page = activity(f"http://{admin}", key=key_of(tmp_path))
    assert {job["id"] for job in page["databases"]["failed_jobs"]} == {rejected, retrying}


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
