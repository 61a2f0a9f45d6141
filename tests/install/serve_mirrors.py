"""Runs a command while HTTP on loopback serves files by their absolute paths.

It belongs into a network namespace of its own, where port 80 is free and nobody else can connect.
"""

import subprocess
import sys
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread


class Handler(SimpleHTTPRequestHandler):
    def log_message(self, *_: object) -> None:
        """Keep the output of the command free of requests."""


if __name__ == "__main__":
    server = ThreadingHTTPServer(("127.0.0.1", 80), partial(Handler, directory="/"))
    Thread(target=server.serve_forever, daemon=True).start()
    sys.exit(subprocess.run(sys.argv[1:], check=False).returncode)
