"""The page Query changes only what its user has meant, and says what has happened."""

import contextlib
import http.client
import http.server
import os
import signal
import subprocess
import threading

import pytest
from selenium.webdriver.common.action_chains import ActionChains
from selenium.webdriver.common.keys import Keys

import dqlite
from dqlite.node import EXECUTABLE
from dqlite.testing import free_addresses

pytestmark = [pytest.mark.cluster, pytest.mark.long]

DEPOSIT = "UPDATE customers SET balance = balance + 100 WHERE id = 10"
NUMBERS = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n) "
ENDLESS = NUMBERS + "SELECT max(i) FROM n"
DATABASES = ["app", "tenant-124"]
PREFIX = "/tools/db"


class Bank:
    """A node with a customer in each database."""

    def __init__(self, node, admin):
        self.node, self.admin = node, admin

    def reset(self):
        for name in DATABASES:
            with self.node.connect(name) as conn:
                conn.execute("CREATE TABLE IF NOT EXISTS customers (id PRIMARY KEY, balance)")
                conn.execute("REPLACE INTO customers VALUES (10, 0)")

    def balance(self, database="app"):
        with self.node.connect(database) as conn:
            return conn.fetchval("SELECT balance FROM customers WHERE id = 10")


class Proxy(http.server.BaseHTTPRequestHandler):
    """Serves the console under a prefix. The server's `fault` hits the next answer to a deposit."""

    protocol_version = "HTTP/1.1"

    def do_GET(self):
        if not self.path.startswith(PREFIX):
            return self.answer(404, [], b"")

        sent = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        headers = {name: value for name, value in self.headers.items() if name != "Host"}
        with contextlib.closing(http.client.HTTPConnection(self.server.admin, timeout=60)) as node:
            node.request(self.command, self.path.removeprefix(PREFIX) or "/", sent, headers)
            response = node.getresponse()
            body = response.read()

        fault = None
        if "/cursor" in self.path and DEPOSIT.encode() in sent:
            fault, self.server.fault = self.server.fault, None
        if fault == "closes":
            self.close_connection = True
            return None
        if fault == "fails":
            return self.answer(504, [("Content-Type", "application/json")], b'{"message": "late"}')
        if fault == "cuts":
            body = body.splitlines(keepends=True)[0]
        return self.answer(response.status, response.getheaders(), body)

    def do_POST(self):
        self.do_GET()

    def answer(self, status, headers, body):
        self.send_response_only(status)
        for name, value in headers:
            if name not in ("content-length", "transfer-encoding"):
                self.send_header(name, value)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)


@pytest.fixture(scope="module")
def shared_bank(tmp_path_factory):
    address, admin = free_addresses(2)
    with dqlite.Node(address, tmp_path_factory.mktemp("bank"), admin_address=admin) as node:
        yield Bank(node, admin)


@pytest.fixture
def bank(shared_bank):
    shared_bank.reset()
    return shared_bank


@pytest.fixture(scope="module")
def proxy(shared_bank):
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Proxy) as server:
        server.admin, server.fault = shared_bank.admin, None
        server.url = f"http://127.0.0.1:{server.server_port}{PREFIX}"
        threading.Thread(target=server.serve_forever).start()
        yield server
        server.shutdown()


@pytest.fixture
def page(bank, visit):
    return logged_in(visit(f"http://{bank.admin}/query"))


def logged_in(page):
    page.log_in()
    page.shows("#tables button", "customers")
    return page


def allow_writes(page):
    assert page.find("#readonly").is_selected()
    page.find("#readonly").click()


def active_session(address, until):
    def find():
        with dqlite.Client([address]) as client:
            active = [it for it in client.sessions() if it.state == "active"]
        return [it for it in active if "RECURSIVE" in (it.statement or "")]

    return until(find)[0]


def test_second_click_or_key_does_not_write_again(page, bank):
    allow_writes(page)
    assert page.run(DEPOSIT).startswith("Done, 1 row changed in app")

    # Each comes after the write has ended, as the second half of a double click does.
    page.find("#run").click()
    page.outcome()
    for _ in range(2):
        page.find("#sql").send_keys(Keys.CONTROL, Keys.ENTER)
        assert page.outcome().startswith("Done, 1 row changed")
    assert bank.balance() == 100

    ActionChains(page.browser).double_click(page.find("#repeat button")).perform()
    assert page.outcome().startswith("Done, 1 row changed")
    assert bank.balance() == 200

    for _ in range(2):
        assert page.run("SELECT * FROM customers").startswith("1 row in")
        assert not page.find("#repeat").is_displayed()


def test_key_that_is_held_down_runs_nothing(page):
    script = """
        const key = {key: "Enter", ctrlKey: true, repeat: true};
        document.querySelector("#sql").dispatchEvent(new KeyboardEvent("keydown", key));
        return document.querySelector("#result").hidden;
    """
    assert page.browser.execute_script(script)


@pytest.mark.parametrize("detour", ["back", "reload", "cancelled choice"])
def test_text_stays_with_its_database(page, bank, detour):
    page.choose("tenant-124")
    page.find("#sql").send_keys(DEPOSIT)
    if detour == "cancelled choice":
        page.choose_another(None)
    else:
        allow_writes(page)
        if detour == "back":
            page.find("nav a").click()
            page.shows("#members", "online")
            page.browser.back()
        else:
            page.browser.refresh()
        page.enter("")
        logged_in(page)

    allow_writes(page)
    page.find("#run").click()
    outcome = page.outcome()
    assert [bank.balance(it) for it in DATABASES] == [0, 100]
    assert "changed in tenant-124" in outcome
    assert page.text("#result h2") == "Result in tenant-124"

    page.choose("app")
    assert page.find("#readonly").is_selected()


def test_mistyped_database_is_not_created(page, bank, visit):
    page.choose_another("tenant-142")
    page.shows("#tables", "No such database: tenant-142")
    allow_writes(page)
    assert page.run("CREATE TABLE t (a)").startswith("No such database")
    with dqlite.Client([bank.node.address]) as client:
        assert "tenant-142" not in [it.name for it in client.databases()]

    # A database exists from its first write on, also without a table.
    with bank.node.connect("without tables") as conn:
        conn.execute("PRAGMA user_version = 1")
    page.choose_another("without tables")
    page.shows("#tables", "This database has no table")

    page = visit(f"http://{bank.admin}/")
    assert "tenant-142" not in page.shows("#databases", ".*tenant-124.*")[0]


def test_write_that_returns_many_rows_is_read_to_its_end(page, bank):
    allow_writes(page)
    insert = f"INSERT INTO customers {NUMBERS} SELECT 100 + i, 0 FROM n LIMIT 3000"
    outcome = page.run(f"{insert} RETURNING id, zeroblob(1000)")
    assert outcome.startswith("Done, 3,000 rows changed in app")
    assert "Only the first 1,000 rows" in outcome
    with bank.node.connect("app") as conn:
        assert conn.execute("DELETE FROM customers WHERE id > 100").rowcount == 3000


def test_reload_during_a_write_says_that_its_outcome_is_unknown(page, bank, until):
    allow_writes(page)
    page.start(f"UPDATE customers SET balance = ({ENDLESS})")
    active_session(bank.node.address, until)
    page.browser.refresh()
    assert page.text("#outcome").startswith("Outcome unknown")
    assert page.find("#readonly").is_selected()


def test_errors_speak_of_the_page(page, bank, until):
    assert "Switch off “Read-only”" in page.run(DEPOSIT)

    page.start(ENDLESS)
    session = active_session(bank.node.address, until)
    subprocess.run([EXECUTABLE, "kill", bank.node.address, str(session.id)], check=True)
    assert page.outcome() == "An administrator has ended the statement. It has changed nothing."


@pytest.mark.slow
def test_errors_at_the_time_limits_name_their_causes(page, bank, until):
    page.start(ENDLESS)
    until(lambda: page.text("#outcome") != "Running…", 120)
    assert "has changed nothing: the request has taken more than 60 s" in page.outcome()

    allow_writes(page)
    with bank.node.connect("app", name="reports") as holder:
        holder.execute("BEGIN IMMEDIATE")
        page.start(DEPOSIT)
        page.shows("#outcome", r"locked.*Session (\d+) \(reports at .*dqlite kill \S+ \1 ")


def test_pages_work_behind_a_proxy_with_a_prefix(bank, proxy, visit):
    page = visit(proxy.url)
    page.log_in()
    page.shows("#members", "online")
    page.shows("#databases", "tenant-124")
    page.shows("#statements", "customers")

    page.find("nav a:last-child").click()
    allow_writes(logged_in(page))
    assert page.run(DEPOSIT).startswith("Done, 1 row changed")
    assert bank.balance() == 100


@pytest.mark.parametrize("fault", ["closes", "fails", "cuts"])
def test_write_whose_answer_is_lost_runs_once_and_is_called_unknown(bank, proxy, visit, fault):
    page = logged_in(visit(f"{proxy.url}/query"))
    allow_writes(page)
    proxy.fault = fault
    outcome = page.run(DEPOSIT)
    assert bank.balance() == 100
    assert outcome.startswith("Outcome unknown")

    page.find("#run").click()
    assert page.find("#repeat").is_displayed()


def test_page_follows_the_loss_and_return_of_the_quorum(visit, tmp_path, until):
    *cluster, admin = free_addresses(3)
    options = {"cluster": cluster, "restart": "never"}
    with (
        dqlite.Node(cluster[0], tmp_path / "1", **options) as leader,
        dqlite.Node(cluster[1], tmp_path / "2", admin_address=admin, **options) as follower,
    ):
        Bank(leader, admin).reset()
        with leader.connect("tenant-124") as conn:
            conn.execute("CREATE TABLE own (a)")
        follower.wait_ready(30)
        page = logged_in(visit(f"http://{admin}/query"))
        page.shows("#database", "tenant-124")

        # The follower would send a query again whose first rows have not reached the page.
        page.browser.execute_script("""
            const fetch = window.fetch;
            window.fetch = async (url, options) => {
                const response = await fetch(url, options);
                window.hasRows ||= options.body?.includes("RECURSIVE");
                return response;
            };
        """)
        page.start(NUMBERS + "SELECT zeroblob(5000) FROM n WHERE i < 200")
        until(lambda: page.browser.execute_script("return window.hasRows"))

        # Of two members only one votes, so the quorum ends with it.
        os.kill(leader.pid, signal.SIGKILL)
        outcome = page.outcome()
        assert "has not finished, and has changed nothing" in outcome
        assert "ROLLBACK" not in outcome

        page.choose("tenant-124")
        assert not page.texts("#tables button")
        page.shows("#tables", "no effect.*Trying again")
        leader.close()
        with dqlite.Node(cluster[0], tmp_path / "1", **options):
            until(lambda: page.texts("#tables button") == ["customers", "own"])
