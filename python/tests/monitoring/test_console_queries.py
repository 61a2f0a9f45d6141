"""The console's page for tables and queries, in a real browser."""

from __future__ import annotations

import contextlib
import csv
import http.client
import http.server
import json
import re
import subprocess
import sys
import threading

import pytest
from selenium.webdriver.common.by import By

import dqlite
from dqlite import transfer
from dqlite.testing import free_addresses

pytestmark = [pytest.mark.cluster, pytest.mark.long]

SECRET = "b7e4a90c52d1436f8e0b6fd93c7a1258"
HOSTILE = "<img src=x onerror=alert(1)>\"'&"
NUMBERS = "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n) "
WRITE = json.dumps({"requests": [{"type": "execute", "stmt": {"sql": "CREATE TABLE hit (x)"}}]})


@contextlib.contextmanager
def two_nodes(folder, **options):
    """Give a connection, and the admin address of a node that neither leads nor serves HTTP."""
    *cluster, admin = free_addresses(3)
    options["cluster"] = cluster
    with (
        dqlite.Node(cluster[0], folder / "n1", **options) as leader,
        dqlite.Node(cluster[1], folder / "n2", admin_address=admin, **options) as follower,
        leader.connect("app") as conn,
    ):
        conn.execute("CREATE TABLE post (id INTEGER PRIMARY KEY, title TEXT NOT NULL DEFAULT '')")
        conn.execute("CREATE UNIQUE INDEX by_title ON post (title)")
        conn.execute("INSERT INTO post VALUES (9007199254740993, ?)", HOSTILE)
        follower.wait_ready(30)
        yield conn, admin


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with two_nodes(tmp_path_factory.mktemp("console")) as cluster:
        yield cluster


@pytest.fixture
def open_page(visit, until):
    def open_page(admin):
        page = visit(f"http://{admin}/query")
        until(lambda: page.chosen() == "app")
        return page

    return open_page


@pytest.fixture
def page(cluster, open_page):
    page = open_page(cluster[1])
    page.log_in()
    return page


def post(admin, headers):
    with contextlib.closing(http.client.HTTPConnection(admin, timeout=60)) as connection:
        connection.request("POST", "/sql/pipeline?app", WRITE, headers)
        return connection.getresponse().status


def read_csv(file, delimiter=","):
    with file.open(encoding="utf-8-sig", newline="") as lines:
        return list(csv.reader(lines, delimiter=delimiter))


def select(*rows):
    return "VALUES " + ", ".join(f"({', '.join(map(literal, row))})" for row in rows)


def literal(text):
    return f"CAST(x'{text.encode().hex()}' AS TEXT)"


def test_page_runs_nothing_without_the_key(open_page, cluster, until):
    page = open_page(cluster[1])
    assert page.find("#login").text == "Key"
    for wrong in "", SECRET:
        page.enter(wrong)
        assert re.search(r"wrong\. It is in the file /.*/n2/console\.key", page.run("SELECT 1"))

    page.refresh()
    until(lambda: "post" in page.texts("#tables button"))
    assert page.run("SELECT 1").startswith("1 row in")


def test_page_shows_the_columns_indexes_and_rows_of_a_table(page, cluster, until):
    name = HOSTILE.replace('"', '""')
    cluster[0].execute(f'CREATE VIEW "{name}" AS SELECT NULL AS "{name}", x\'00ff\', 2.0')
    page.refresh()
    until(lambda: page.texts("#tables button") == [f"{HOSTILE}view", "post"])

    page.find("#tables button:last-of-type").click()
    assert page.outcome().startswith("1 row in")
    assert page.texts("#rows td") == ["9007199254740993", HOSTILE]
    assert page.texts("#columns td")[5:] == ["title", "TEXT", "yes", "''", ""]
    assert page.texts("#indexes td") == ["by_title", "title", "yes", ""]

    page.find("#tables button").click()
    assert page.outcome().startswith("1 row in")
    assert page.texts("#rows th")[0] == HOSTILE
    assert page.texts("#rows td") == ["NULL", "X'00FF'", "2.0"]
    assert not page.browser.find_elements(By.CSS_SELECTOR, "img")
    errors = [it for it in page.browser.get_log("browser") if it["level"] == "SEVERE"]
    assert not [it for it in errors if it["source"] != "network"]


def test_page_writes_only_after_the_switch(page, cluster):
    conn = cluster[0]
    for sql in "INSERT INTO post VALUES (1, 'a')", "COMMIT; DELETE FROM post", "DROP TABLE post":
        page.run(sql)
        assert page.find("#outcome").get_attribute("class") == "bad", sql
    assert conn.fetchval("SELECT count(*) FROM post") == 1

    page.find("#readonly").click()
    assert page.run("INSERT INTO post VALUES (1, 'a')").startswith("Done, 1 row changed")
    assert "rolled this transaction back" in page.run("BEGIN IMMEDIATE")
    assert "no lasting effect" in page.run("PRAGMA foreign_keys = OFF")
    assert conn.execute("DELETE FROM post WHERE id = 1").rowcount == 1

    page.run("DELETE FROM post WHERE title = 'a'", "#plan")
    assert "by_title" in page.text("#rows")
    page.browser.refresh()
    assert page.find("#readonly").is_selected()


def test_result_is_bounded_and_a_query_can_be_cancelled(page, cluster, until):
    def active():
        with dqlite.Client([cluster[0].address]) as client:
            return [it for it in client.sessions() if it.state == "active"]

    assert page.run(NUMBERS + "SELECT i FROM n").startswith("Only the first 1,000 rows")
    assert len(page.texts("#rows td")) == 1000
    assert page.run(NUMBERS + "SELECT zeroblob(3000000) FROM n").startswith("Only the first 2 rows")
    until(lambda: not active())

    page.start(NUMBERS + "SELECT max(i) FROM n")
    until(active)
    page.find("#cancel").click()
    assert page.outcome() == "Cancelled."
    until(lambda: not active())
    assert page.run("SELECT 1").startswith("1 row in")


def test_csv_file_keeps_text_as_text(page, tmp_path):
    page.run("""SELECT '=1+1' AS "@a", -5, NULL, 'a,"b"' || char(10) || 'é', 'x;=2', x'0a'""")
    head, row = read_csv(page.download(tmp_path))
    assert head[0] == "'@a"
    assert row == ["'=1+1", "-5", "", 'a,"b"\né', "x;'=2", "X'0A'"]


def test_csv_file_keeps_lists_inside_a_text(page, tmp_path):
    texts = ["To do (today):\n- one\r\n- two\n\t+ three", "a; - one;-2; @ada", "Call\n+49 30 1234"]
    page.run(select(texts))
    assert read_csv(page.download(tmp_path))[1] == texts


def test_csv_file_has_no_formula_that_acts_with_any_separator(page, tmp_path):
    formulas = ["=1+1", " =1+1", '"=1+1', "-SUM(1)", "+a|b!c", "@SUM(1)", "-'c.xls'!A1"]
    starts = ["", "a;", "a\t", "a\n", "a\r", "a\r\n", "a;\n\n"]
    rows = [[start + formula] * 2 for start in starts for formula in formulas]
    # The quotes between these two columns would be a text of the formula.
    rows.append(["a\n-1&", "&SUM(1)"])
    page.run(select(*rows))
    file = page.download(tmp_path)

    for delimiter in ",;\t":
        cells = [cell.lstrip(' "') for row in read_csv(file, delimiter) for cell in row]
        assert not [cell for cell in cells if re.match(r"=|[-+@].*[(|!]", cell)], delimiter


def test_import_removes_the_apostrophe_in_front_of_a_formula(page, tmp_path):
    texts = ["=1", "'=1", "-5", "\tx", "'\tx", "' - '", "a;'=2", "a\n'' -b"]
    page.run(select(*([text] for text in texts)))
    with dqlite.Node(free_addresses(1)[0], tmp_path / "node") as node:
        folder = tmp_path / "downloads"
        folder.mkdir()
        transfer.import_file(page.download(folder), f"{node.address}/app", table="t")
        with node.connect("app") as conn:
            assert [row[0] for row in conn.fetch("SELECT * FROM t")] == texts


def test_query_plan_accepts_parameters(page):
    for sql in [
        "SELECT * FROM post WHERE title = ?",
        "SELECT '?' FROM post WHERE title IN (?3, :a, :a, $b) LIMIT ? -- ?",
        "UPDATE post SET id = ? WHERE title = @title",
    ]:
        assert page.run(sql, "#plan") == "Query plan"
        assert "by_title" in page.text("#rows")
    assert "one statement at a time" in page.run("SELECT ?; SELECT 2", "#plan")
    assert "no such table" in page.run("SELECT * FROM missing WHERE a = ?", "#plan")


def test_cut_cell_can_be_opened(page):
    text = f"{'a' * 200}\n\t{HOSTILE}"
    page.run(f"SELECT {literal(text)}, zeroblob(300), {literal('b' * 200)}")
    buttons = page.browser.find_elements(By.CSS_SELECTOR, "#rows td button")
    assert len(buttons) == 2

    for button, whole in zip(buttons, [text, f"X'{'00' * 300}'"], strict=True):
        button.click()
        assert page.find("#value").is_displayed()
        assert page.texts("#value pre") == [whole]
        page.find("#value button").click()
        assert not page.find("#value").is_displayed()


def test_page_asks_again_for_a_status_that_has_failed(page, until):
    def block(*urls):
        page.browser.execute_cdp_cmd("Network.setBlockedURLs", {"urls": urls})

    page.browser.execute_cdp_cmd("Network.enable", {})
    block("*/status")
    try:
        page.browser.refresh()
        until(lambda: "does not answer" in page.text("#trouble"))
    finally:
        block()
    page.log_in()
    until(lambda: "post" in page.texts("#tables button"))


def test_each_of_300_databases_can_be_found(open_page, visit, tmp_path, until):
    address, admin = free_addresses(2)
    with dqlite.Node(address, tmp_path, admin_address=admin) as node:
        for name in ["app", *(f"tenant{number:03}" for number in range(299))]:
            with node.connect(name) as conn:
                conn.execute(f"CREATE TABLE of_{name} (a)")

        page = open_page(admin)
        page.log_in()
        page.find("#search").send_keys("NT298")
        until(lambda: page.texts("#matches button") == ["tenant298"])
        assert page.chosen() == "app"
        page.find("#matches button").click()
        until(lambda: page.texts("#tables button") == ["of_tenant298"])

        page = visit(f"http://{admin}/")
        page.resize(1280, 800)
        page.log_in()
        page.shows("#unlisted", "256 of 300 databases")
        until(page.find("#sessions").is_displayed)
        assert page.find("#sessions").location["y"] < 2 * 800
        page.find("#search").send_keys("nt298")
        until(lambda: page.texts("#databases td:first-child") == ["tenant298"])


def test_values_of_different_types_look_different(page):
    values = ["9007199254740993", "'9007199254740993'", "''", "'  '", "NULL", "'NULL'"]
    looks = set()
    for value in values:
        page.run(f"SELECT {value} AS a")
        looks.add(page.find("#rows td").screenshot_as_png)
    assert len(looks) == len(values)

    script = "return getComputedStyle(document.querySelector('#rows td span'), '::after').content"
    assert page.browser.execute_script(script) == '"\'"'


def test_line_break_is_shown_and_no_cut_breaks_an_emoji(page):
    family = "👨‍👩‍👧"
    texts = ["one\ntwo", f"{'a' * 199}😀", f"{'a' * 195}{family}"]
    page.run(select(texts))
    assert page.texts("#rows td span") == ["one↵two", "a" * 199, "a" * 195]
    page.find("#rows td button").click()
    assert page.texts("#value pre") == ["one\ntwo"]


def test_typed_text_outlasts_a_click_on_a_table_and_a_reload(page, until):
    until(lambda: "post" in page.texts("#tables button"))
    page.find("#sql").send_keys("SELECT title FR")
    page.find("#tables button:last-of-type").click()
    assert page.outcome().startswith("1 row in")
    assert page.find("#sql").get_property("value") == "SELECT title FR"

    key = page.find("#credential").get_property("value").strip()
    page.browser.refresh()
    assert page.find("#sql").get_property("value") == "SELECT title FR"
    kept = "return JSON.stringify([sessionStorage, localStorage, document.cookie, location.href])"
    assert key not in page.browser.execute_script(kept)


def test_result_scrolls_into_a_narrow_window(page, until):
    page.resize(375, 600)
    until(lambda: "post" in page.texts("#tables button"))
    page.find("#tables button:last-of-type").click()
    page.outcome()
    script = "return document.querySelector('#rows td').getBoundingClientRect().bottom"
    assert 0 < page.browser.execute_script(script) <= 600
    assert page.browser.execute_script("return document.documentElement.scrollWidth") <= 375


def test_own_statements_are_not_among_the_costliest(tmp_path, open_page, visit):
    # In the shared cluster, the statements of other tests would fill the list.
    with two_nodes(tmp_path) as (_, admin):
        page = open_page(admin)
        page.log_in()
        page.run("SELECT 1 AS of_the_user")
        page = visit(f"http://{admin}/")
        page.log_in()
        page.shows("#statements", "of_the_user")
        assert not re.search("READONLY|ROLLBACK TR|_dqlite_console", page.text("#statements"))


def test_another_site_cannot_run_a_statement(page, cluster):
    conn, admin = cluster
    key = page.find("#credential").get_property("value").strip()
    own = {"Dqlite-Credential": key}
    for headers in [
        {},
        own | {"Origin": "http://evil.example"},
        own | {"Sec-Fetch-Site": "same-site"},
    ]:
        assert post(admin, headers) == 403, headers
    assert post(admin, own | {"Host": "evil.example", "Origin": "http://evil.example"}) == 421

    script = """
        const [url, body, key, done] = arguments;
        const ways = [{mode: "no-cors"}, {headers: {"Dqlite-Credential": key}}];
        const sent = ways.map(way => fetch(url, {method: "POST", body, ...way}));
        Promise.allSettled(sent).then(all => done(all.map(it => it.status)));
    """
    url, handler = f"http://{admin}/sql/pipeline?app", http.server.BaseHTTPRequestHandler
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as site:
        threading.Thread(target=site.serve_forever).start()
        try:
            page.browser.get(f"http://127.0.0.1:{site.server_port}/")
            ends = page.browser.execute_async_script(script, url, WRITE, key)
        finally:
            site.shutdown()
    assert ends == ["fulfilled", "rejected"]
    assert conn.fetchval("SELECT count(*) FROM sqlite_schema WHERE name = 'hit'") == 0


def test_page_has_the_rights_of_the_entered_credential(open_page, tmp_path, until):
    file = tmp_path / "secret"
    file.touch(0o600)
    file.write_text(SECRET)

    def enter(*rights):
        words = [sys.executable, "-m", "dqlite", "secret", "issue", file, "--name", "ada", *rights]
        token = subprocess.run(words, capture_output=True, text=True, check=True).stdout
        page.enter(token.strip())
        assert page.find("#readonly").is_selected()
        page.find("#readonly").click()

    with two_nodes(tmp_path, secret=SECRET) as (conn, admin):
        page = open_page(admin)
        assert "Enter a credential" in page.text("#tables")
        assert page.run("SELECT * FROM post").startswith("The credential is not accepted")
        assert post(admin, {"Dqlite-Credential": SECRET}) == 401

        enter("--database", "other")
        assert "does not cover" in page.run("SELECT * FROM post")

        enter("--database", "app", "--read-only")
        until(lambda: page.texts("#tables button") == ["post"])
        assert "read-only" in page.run("DELETE FROM post")
        assert conn.fetchval("SELECT count(*) FROM post") == 1

        enter("--database", "app")
        assert page.run("DELETE FROM post").startswith("Done, 1 row changed")


def test_token_of_the_listener_opens_no_database_to_other_machines(tmp_path):
    address, admin = free_addresses(2)
    token = "correct horse battery"
    options = {"admin_address": admin.replace("127.0.0.1", "0.0.0.0"), "admin_token": token}
    with dqlite.Node(address, tmp_path, **options):
        assert post(admin, {"Dqlite-Credential": ""}) == 401
        assert post(admin, {"Dqlite-Credential": "", "Authorization": f"Bearer {token}"}) == 403
