# pyright: basic
"""``manage.py dbshell``."""

from __future__ import annotations

import os
import sys
from typing import Any
from urllib.parse import quote

from django.core.exceptions import ImproperlyConfigured
from django.db.backends.base.client import BaseDatabaseClient

from dqlite._connect_options import SecretTLS, Security


class DatabaseClient(BaseDatabaseClient):
    """Starts ``dqlite shell`` for a database of the settings."""

    executable_name = "dqlite"

    @classmethod
    def settings_to_cmd_args_env(
        cls, settings_dict: dict[str, Any], parameters: list[str]
    ) -> tuple[list[str], dict[str, str] | None]:
        """Return the command line. `parameters` are further arguments of ``dqlite shell``."""
        args = [sys.executable, "-m", "dqlite", "shell"]
        tls = security_in(settings_dict["OPTIONS"])
        hosts = hosts_in(settings_dict["HOST"], settings_dict["PORT"])
        if addresses := ",".join(host for host in hosts if not _is_socket(host)):
            # With `True`, the certificates come from the environment or the system.
            args.append(f"{'dqlites' if tls is True else 'dqlite'}://{addresses}")
        elif hosts:
            args.append(f"dqlite+unix://{quote(hosts[0])}")
        args.append(str(settings_dict["NAME"]))
        if isinstance(tls, SecretTLS):
            secret, file = tls
            env = {"DQLITE_SECRET": secret or "", "DQLITE_SECRET_FILE": file or ""}
            return [*args, *parameters], env
        return [*args, *_tls(tls), *parameters], None


def security_in(options: dict[str, Any]) -> Security:
    """Return what ``tls``, ``secret`` or ``secret_file`` of a database's OPTIONS says."""
    tls: Security = options.get("tls")
    secret, file = options.get("secret"), options.get("secret_file")
    if [bool(tls), secret is not None, file is not None].count(True) > 1:
        text = "OPTIONS of a database takes only one of tls, secret and secret_file"
        raise ImproperlyConfigured(text)

    if secret is not None:
        return SecretTLS.of(secret)
    if file is not None:
        return SecretTLS(None, os.fspath(file))
    return tls


def hosts_in(host: str, port: str | int) -> list[str]:
    """Return the addresses and Unix sockets that HOST and PORT of a database name."""
    hosts = [part.strip() for part in host.split(",") if part.strip()]
    if not port:
        return hosts
    return [part if ":" in part or _is_socket(part) else f"{part}:{port}" for part in hosts]


def _is_socket(host: str) -> bool:
    return host.startswith("/")


def _tls(tls: Any) -> list[str]:
    if isinstance(tls, bool) or tls is None:
        return []
    options = []
    names = ("--ca", "--cert", "--key", "--tls-server-name")
    for option, value in zip(names, tls, strict=False):
        if isinstance(value, bytes):
            text = "dbshell: the certificates in OPTIONS['tls'] must be files, not bytes"
            raise ImproperlyConfigured(text)
        if value is not None:
            options += [option, os.fspath(value)]
    return options
