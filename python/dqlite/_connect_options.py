"""`TLS`, the option of `connect` that a program may keep as a value."""

from __future__ import annotations

import os
from typing import NamedTuple


class TLS(NamedTuple):
    """Certificates and keys, each as the path of a PEM file or as bytes.

    ::

        tls = dqlite.TLS("ca.pem", "app.pem", "app.key")
        conn = dqlite.connect(["h1:9001", "h2:9001"], tls=tls)

    `ca` has the certificates that sign those of the servers. `cert` and `key` identify this client;
    nodes ask for them. The certificate of a server must name the host that is connected to, or
    `server_name` if that is given. Changed files are read again.
    """

    ca: str | os.PathLike[str] | bytes
    cert: str | os.PathLike[str] | bytes | None = None
    key: str | os.PathLike[str] | bytes | None = None
    server_name: str | None = None
