"""Uses the console on an address beyond loopback, in the namespace of `test_console_https.py`.

usage: console_over_https.py CHROMEDRIVER CHROMIUM
"""

import secrets
import subprocess
import sys
import time
from pathlib import Path

from conftest import Page, start_browser

import dqlite
from dqlite.node import EXECUTABLE

IP = "10.9.0.1"
TOKEN = "the-token-of-this-node"


def until(holds):
    deadline = time.monotonic() + 60
    while not (answer := holds()):
        assert time.monotonic() < deadline, "it never became true"
        time.sleep(0.05)
    return answer


def main():
    subprocess.run(["ip", "address", "add", f"{IP}/32", "dev", "lo"], check=True)
    secret = Path("secret")
    secret.touch(0o600)
    secret.write_text(secrets.token_hex(32))
    issue = [EXECUTABLE, "secret", "issue", secret, "--name", "ada", "--database", "app"]
    credential = subprocess.run(issue, capture_output=True, text=True, check=True).stdout

    options = {"secret_file": secret, "admin_address": f"{IP}:9100", "admin_token": TOKEN}
    with (
        dqlite.Node(f"{IP}:9001", "node", **options) as node,
        node.connect("app", name="shop") as conn,
        # No browser knows the authority of a secret, so its user accepts the certificate.
        start_browser(*sys.argv[1:], "--ignore-certificate-errors", "--no-proxy-server") as browser,
    ):
        conn.execute("CREATE TABLE t (a)")
        Page(browser, until, f"http://{IP}:9100/").shows("body", "this page needs https://")

        page = Page(browser, until, f"https://ada:{TOKEN}@{IP}:9100/")
        page.shows("#members", "online")
        page.shows("#sessions", "shop")
        page.shows("#node", "TLS, with the cluster's secret")

        page.find("nav a:last-child").click()
        page.shows("#tables", "Enter a credential")
        page.enter(credential)
        page.shows("#tables button", "^t$")
        page.find("#readonly").click()
        assert page.run("INSERT INTO t VALUES (1)").startswith("Done, 1 row changed in app")
        assert conn.fetchval("SELECT count(*) FROM t") == 1


main()
