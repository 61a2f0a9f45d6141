"""Runs nginx, HAProxy and gunicorn with the files of `deploy/`, for `test_public_site.py`.

usage: public_site.py HAPROXY NGINX SCENARIO

One machine runs, in a network namespace. It has no node, so it serves as in an election.
"""

from __future__ import annotations

import json
import os
import pwd
import re
import shlex
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPResponse, IncompleteRead
from pathlib import Path

import pytest
from production_proxies import ADDRESS, DEPLOY, Proxies

PAGE = (DEPLOY.parent / "docs/production.md").read_text()
COMMANDS = re.findall(r"^```sh\n(.*?)^```$", PAGE, re.DOTALL | re.MULTILINE)
(SETTINGS,) = re.findall(r"^SECURE_PROXY_SSL_HEADER = .*", PAGE, re.MULTILINE)
WAIT_TIMEOUT_S = 45
# This is more than the buffers of the sockets on the way hold.
LARGE_BYTES = 30_000_000
# A lost machine is given up after less than this.
SLOW_VIEW_S = 10

APPLICATION = f"""
import os, pathlib, time
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse, JsonResponse, StreamingHttpResponse
from django.middleware.csrf import get_token
from django.urls import path
from django.views.decorators.csrf import csrf_protect

{SETTINGS}
settings.configure(
    ROOT_URLCONF=__name__, ALLOWED_HOSTS=["{ADDRESS}"], SECRET_KEY="test",
    SECURE_PROXY_SSL_HEADER=SECURE_PROXY_SSL_HEADER, DATA_UPLOAD_MAX_MEMORY_SIZE=None,
)
application = get_wsgi_application()

def held(request, name):
    with open(name, "a") as arrivals:
        arrivals.write("x")
    while not pathlib.Path("go").exists():
        time.sleep(0.05)
    return HttpResponse(str(len(request.body)))

def events(request):
    def stream():
        yield "data: 1\\n\\n"
        held(request, "events")
        os._exit(1)
    return StreamingHttpResponse(stream(), content_type="text/event-stream")

urlpatterns = [
    path("order", lambda request: HttpResponse(str(len(request.body)))),
    path("download/<int:size>", lambda request, size: HttpResponse(bytes(size))),
    path("form", csrf_protect(lambda request: HttpResponse(get_token(request)))),
    path("headers", lambda request: JsonResponse(dict(request.headers))),
    path("held/<name>", held),
    path("events", events),
]
"""


def shell(script: str, *prefix: str) -> None:
    subprocess.run([*prefix, "sh", "-ec", script], check=True)


def wait_until(holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_TIMEOUT_S
    while True:
        with suppress(ConnectionRefusedError):
            if holds():
                return
        assert time.monotonic() < deadline, "it never became true"
        time.sleep(0.05)


def start_machine() -> None:
    holder = subprocess.Popen(["unshare", "--net", "sleep", "infinity"])
    network = Path(f"/proc/{holder.pid}/ns/net")
    wait_until(lambda: network.readlink() != Path("/proc/self/ns/net").readlink())
    inside = ["nsenter", f"--net={network}"]
    shell(f"ip link add lan type veth peer name eth0 netns {holder.pid}")
    shell(f"ip address add {ADDRESS}/24 dev lan; ip link set lan up")
    shell("ip address add 10.0.0.1/24 dev eth0; ip link set eth0 up", *inside)
    Path("machine").symlink_to(network)

    Path("mysite").mkdir()
    Path("mysite/wsgi.py").write_text(APPLICATION)
    unit = (DEPLOY / "app-web@.service").read_text().replace("%i", "8000")
    (command,) = re.findall(r"^ExecStart=/opt/app/bin/(.*)", unit, re.MULTILINE)
    server = [*inside, sys.executable, "-m", *shlex.split(command), "--timeout=3600"]
    subprocess.Popen(server, env=os.environ | {"HOME": str(Path.cwd())})


def start(proxies: Proxies) -> None:
    """Only the mechanism under test can end a request: the timeouts become an hour."""
    for file in [proxies.haproxy_file, proxies.nginx_file]:
        file.write_text(re.sub(r"\b[67]0s\b", "1h", file.read_text()))

    start_machine()
    proxies.run(next(block for block in COMMANDS if "haproxy" in block))
    wait_until(lambda: send(proxies, "POST", "/order").status == 200)
    wait_until(lambda: send(proxies, "GET", "/order").status == 200)


def send(
    proxies: Proxies, method: str, path: str, body: bytes = b"", **headers: str
) -> HTTPResponse:
    browser = proxies.connection(WAIT_TIMEOUT_S)
    browser.request(method, path, body, headers)
    return browser.getresponse()


def slow_visitors(proxies: Proxies) -> None:
    start(proxies)
    uploads = [proxies.connection(WAIT_TIMEOUT_S) for _ in range(100)]
    for upload in uploads:
        upload.request("POST", "/order", bytes(100_000), {"Content-Length": "200000"})

    # More downloads than workers show the same as 100, and need less of the disk.
    downloads = [send(proxies, "GET", f"/download/{LARGE_BYTES}") for _ in range(6)]

    assert send(proxies, "POST", "/order", b"tea").read() == b"3"
    for upload in uploads:
        upload.send(bytes(100_000))
        assert upload.getresponse().read() == b"200000"
    assert {len(download.read()) for download in downloads} == {LARGE_BYTES}


def forms_and_headers(proxies: Proxies) -> None:
    start(proxies)
    page = send(proxies, "GET", "/form")
    form = {"Cookie": page.headers["Set-Cookie"].split(";")[0], "X-CSRFToken": page.read().decode()}
    assert send(proxies, "POST", "/form", Origin=f"https://{ADDRESS}", **form).status == 200
    assert send(proxies, "POST", "/form", Origin=f"http://{ADDRESS}", **form).status == 403

    names = ["For", "Proto", "Protocol", "Ssl", "Host", "Port", "Prefix"]
    names = [f"X-Forwarded-{name}" for name in names] + ["Forwarded", "X-Real-IP", "Script_Name"]
    forged = {spelling: "10.6.6.6" for it in names for spelling in [it, it.replace("-", "_")]}
    seen = json.load(send(proxies, "GET", "/headers", **forged))
    assert "10.6.6.6" not in str(seen)
    assert (seen["X-Forwarded-For"], seen["X-Forwarded-Proto"]) == (ADDRESS, "https")

    with closing(HTTPConnection(ADDRESS, timeout=WAIT_TIMEOUT_S)) as plain:
        plain.request("POST", "/order?tea", headers={"X-Forwarded-Proto": "https"})
        moved = plain.getresponse()
    assert (moved.status, moved.headers["Location"]) == (308, f"https://{ADDRESS}/order?tea")

    assert send(proxies, "POST", "/order", **{"Content-Length": str(2**30)}).status == 413


def events_and_crash(proxies: Proxies) -> None:
    start(proxies)
    stream = send(proxies, "GET", "/events")
    assert stream.readline() == b"data: 1\n"

    Path("go").touch()
    with pytest.raises(IncompleteRead):
        stream.read()
    assert Path("events").read_text() == "x"


def slow_view_and_lost_machine(proxies: Proxies) -> None:
    start(proxies)
    requests = {"read": ("GET", 0), "write": ("POST", 3), "upload": ("POST", LARGE_BYTES)}

    def answers_after(event: Callable[[], object]) -> list[HTTPResponse]:
        with ThreadPoolExecutor() as pool:
            sent = [
                pool.submit(send, proxies, method, f"/held/{name}", bytes(size))
                for name, (method, size) in requests.items()
            ]
            wait_until(lambda: all(Path(name).exists() for name in requests))
            event()
            answers = [request.result() for request in sent]

        assert [Path(name).read_text() for name in requests] == ["x"] * len(requests)
        return answers

    def end_views() -> None:
        time.sleep(SLOW_VIEW_S)
        Path("go").touch()

    assert [int(answer.read()) for answer in answers_after(end_views)] == [0, 3, LARGE_BYTES]

    # Without its address, the machine drops each packet, and sends no reset.
    def lose_machine() -> None:
        shell("ip address flush dev eth0", "nsenter", "--net=machine")

    for name in ["go", *requests]:
        Path(name).unlink()
    requests["unconfirmed-read"] = ("GET", LARGE_BYTES)
    assert {answer.status for answer in answers_after(lose_machine)} <= {502, 503, 504}


def users(proxies: Proxies) -> None:
    """Only the package of HAProxy creates its user, so `nobody` stands for it."""
    text = proxies.haproxy_file.read_text().replace("user haproxy", "user nobody")
    proxies.haproxy_file.write_text(text.replace("group haproxy", "group nogroup"))
    start(proxies)

    haproxy = Path("/proc", (proxies.root / "run/haproxy.pid").read_text().strip())
    assert (haproxy / "root").readlink() == proxies.root / "var/lib/haproxy"
    assert user_of(haproxy) == "nobody"

    master = (proxies.root / "run/nginx.pid").read_text().strip()
    statuses = Path("/proc").glob("[0-9]*/status")
    workers = [it.parent for it in statuses if f"\nPPid:\t{master}\n" in it.read_text()]
    wait_until(lambda: {user_of(worker) for worker in workers} == {"www-data"})


def user_of(process: Path) -> str:
    (uid,) = re.findall(r"^Uid:\t(\d+)", (process / "status").read_text(), re.MULTILINE)
    return pwd.getpwuid(int(uid)).pw_name


if __name__ == "__main__":
    assert [name for _, name in socket.if_nameindex()] == ["lo"], "run this by its test"
    haproxy, nginx, scenario = sys.argv[1:]
    machine = Proxies(Path.cwd() / ADDRESS, haproxy, nginx)
    if scenario != "users":
        machine.use_one_user()
    globals()[scenario](machine)
