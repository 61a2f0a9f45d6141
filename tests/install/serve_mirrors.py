"""Runs a command while HTTP on loopback serves files by their absolute paths.

It is also a proxy for any host. If a file has a sibling NAME.busy, its next request gets a 503.
It belongs into a network namespace of its own, where port 80 is free and nobody else can connect.
"""

import subprocess
import sys
from functools import partial
from http import HTTPStatus
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from urllib.parse import unquote, urlsplit


class Handler(SimpleHTTPRequestHandler):
    def do_GET(self) -> None:
        self.path = urlsplit(self.path).path
        busy = Path(f"{unquote(self.path)}.busy")
        if busy.exists():
            busy.unlink()
            self.send_error(HTTPStatus.SERVICE_UNAVAILABLE)
        else:
            super().do_GET()

    def log_message(self, *_: object) -> None:
        """Keep the output of the command free of requests."""


if __name__ == "__main__":
    server = ThreadingHTTPServer(("127.0.0.1", 80), partial(Handler, directory="/"))
    Thread(target=server.serve_forever, daemon=True).start()
    sys.exit(subprocess.run(sys.argv[1:], check=False).returncode)
