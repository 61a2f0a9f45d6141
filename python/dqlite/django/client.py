# pyright: basic
"""``manage.py dbshell``."""

from __future__ import annotations

import os
import sys
from typing import Any
from urllib.parse import quote

from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS
from django.db.backends.base.client import BaseDatabaseClient

from dqlite import _native
from dqlite._core.options import HasTLS, Host, SecretTLS, Security, hosts
from dqlite.django._settings import embedding_of, is_socket, security_in, server, target_in

__all__ = ["DatabaseClient"]


class DatabaseClient(BaseDatabaseClient):
    """Starts ``dqlite shell`` for a database of the settings."""

    executable_name = "dqlite"

    @classmethod
    def settings_to_cmd_args_env(
        cls, settings_dict: dict[str, Any], parameters: list[str]
    ) -> tuple[list[str], dict[str, str] | None]:
        """Return the command line. `parameters` are further arguments of ``dqlite shell``."""
        args = [sys.executable, "-m", "dqlite", "shell"]
        tls, target = security_in(settings_dict["OPTIONS"]), target_in(settings_dict)
        if cluster := embedding_of(settings_dict, DEFAULT_DB_ALIAS):
            target = cluster
        if isinstance(target, HasTLS):
            tls = tls or target.connection_tls()

        given = None if target is None else hosts(target)
        if isinstance(given, str):
            url, secret = _native.Config.split_secret(given)
            args.append(url)
            tls = tls or (None if secret is None else SecretTLS.of(secret))
        elif given:
            args.append(_url(given, tls))
        args.append(str(settings_dict["NAME"]))

        if isinstance(tls, SecretTLS):
            secret, file = tls
            env = {"DQLITE_SECRET": secret or "", "DQLITE_SECRET_FILE": file or ""}
            return [*args, *parameters], env
        return [*args, *_tls(tls), *parameters], None

    def runshell(self, parameters: Any) -> None:
        """Run the shell. A project that embeds its node starts it first, as for any command."""
        if cluster := embedding_of(self.connection.settings_dict, self.connection.alias):
            server.make_reachable(cluster, self.connection.alias)
        super().runshell(parameters)


def _url(given: list[Host], tls: Security) -> str:
    if addresses := ",".join(it for it in given if isinstance(it, str) and not is_socket(it)):
        # With `True`, the certificates come from the environment or the system.
        return f"{'dqlites' if tls is True else 'dqlite'}://{addresses}"
    if isinstance(given[0], str):
        return f"dqlite+unix://{quote(given[0])}"
    socket, address = given[0]
    return f"dqlite+unix://{quote(socket)}?address={quote(address)}"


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
