"""Options of `connect`: from the arguments, the environment or the defaults."""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Mapping, Sequence
from time import monotonic
from types import EllipsisType
from typing import Any, Final, Literal, NamedTuple, Protocol, TypeAlias, runtime_checkable

from dqlite import _native, exceptions
from dqlite._connect_options import TLS
from dqlite._core.consistency import Consistency, ReadLevel

Timeout: TypeAlias = float | EllipsisType | None
"""Seconds, None for no deadline, or ``...`` for the default of the connection."""

Types: TypeAlias = Literal["auto", "strict", "raw"]
"""How values of DATE, DATETIME, TIMESTAMP and BOOLEAN columns are returned.

``auto``: text as date, time or datetime, and 0 and 1 as bool, if the stored value allows it. An
integer never becomes a time. ``strict``: the same, with a DataError for other text and integers.
``raw``: as the stored str or int.
"""


NO_FOREIGN_KEYS: Final = "PRAGMA foreign_keys = OFF"
BYTES_MAX: Final = 64 << 20
"""Default for the largest message, and for the unread part of a result that is buffered."""

Host: TypeAlias = str | tuple[str, str]
"""``host:port``, or the path of a Unix socket, alone or with the address of its node."""


@runtime_checkable
class HasHosts(Protocol):
    """An object that knows the addresses of a cluster: a Node or a Client."""

    def connection_targets(self) -> list[Host]:
        """Return the addresses in the order in which they are tried."""
        ...


Secret: TypeAlias = str | os.PathLike[str]
"""The secret of a cluster as text, or the file that contains it as a `pathlib.Path`."""


class SecretTLS(NamedTuple):
    """TLS with certificates that are made from the secret of the cluster."""

    text: str | None
    file: str | None

    @classmethod
    def of(cls, secret: Secret) -> SecretTLS:
        """Return the text, or the path if it is not a `str`."""
        return cls(secret, None) if isinstance(secret, str) else cls(None, os.fspath(secret))

    def __repr__(self) -> str:
        """Hide the secret."""
        return "SecretTLS(...)"


Security: TypeAlias = TLS | SecretTLS | bool | None
"""How connections are encrypted. True takes the certificates of the environment."""


@runtime_checkable
class HasTLS(Protocol):
    """An object that knows the certificates of a cluster: a Node or a Client."""

    def connection_tls(self) -> Security:
        """Return the certificates or the secret; None without TLS."""
        ...


Target: TypeAlias = str | os.PathLike[str] | Sequence[str] | HasHosts
"""Where to connect: a URL, ``host:port``, a list of these, a Node, a Client, or the path of a node
store (a YAML file of go-dqlite, or the directory that has it).
"""


class Options(NamedTuple):
    """Checked options of one connection or pool."""

    config: _native.Config
    timeout: float | None
    busy_timeout: float
    types: Types
    reconnect: bool
    name: str
    foreign_keys: bool = True
    consistency: Consistency = "leader"
    sends_busy_timeout: bool = False
    """Whether `busy_timeout` replaces the node's `busy_timeout_ms`. The default value does not."""
    max_frame_bytes: int = BYTES_MAX
    has_default_timeout: bool = False
    """Whether the user has not chosen `timeout`. Migrations then have none."""
    has_default_wait: bool = False
    """Whether a framework, and not its user, has chosen `busy_timeout`."""

    def at_level(self, level: ReadLevel) -> Options:
        """Return these options with another consistency level."""
        config = level.applied(self.config)
        return self._replace(config=config, consistency=config.consistency, reconnect=True)

    def for_guest(self) -> Options:
        """Return the options of `on_connect`, all of whose statements run on one session."""
        level = "leader" if self.consistency == "fresh" else self.consistency
        return self._replace(reconnect=False, consistency=level)

    def without_busy_retries(self) -> Options:
        """Return options with which a statement waits only in the node's queue."""
        return self._replace(busy_timeout=0.0, sends_busy_timeout=False)

    def with_default_wait(self, seconds: float) -> Options:
        """Return options with this wait for locks, unless the user has chosen a limit."""
        if not (self.has_default_wait and self.has_default_timeout) or self.timeout is None:
            return self
        # The wait must end before the call does, so that its error names the holder.
        timeout = self.timeout - self.busy_timeout + seconds
        return self._replace(busy_timeout=seconds, timeout=timeout)

    def session_settings(self) -> list[str]:
        """Return the statements for each new session. Local sessions refuse all settings."""
        settings = [] if self.foreign_keys else [NO_FOREIGN_KEYS]
        if self.sends_busy_timeout:
            settings.append(self.busy_timeout_setting())
        return [] if self.consistency == "local" else settings

    def busy_timeout_setting(self) -> str:
        """Return the statement that tells the node. Upstream nodes ignore it."""
        return f"PRAGMA dqlite_busy_timeout = {math.ceil(self.busy_timeout * 1000)}"


def options(
    target: Target | None,
    *,
    database: str | None = None,
    timeout: Timeout = ...,
    connect_timeout: float | EllipsisType = ...,
    busy_timeout: float = 5.0,
    types: Types = "auto",
    reconnect: bool = True,
    name: str | None = None,
    tls: TLS | bool | None = None,
    secret: Secret | None = None,
    statement_cache_size: int = 128,
    max_rows: int | None = None,
    max_frame_bytes: int = BYTES_MAX,
    max_buffered_bytes: int = BYTES_MAX,
    foreign_keys: bool = True,
    redirect_policy: Callable[[str], bool] | None = None,
    consistency: Consistency | EllipsisType = ...,
    max_staleness: float | None = None,
    leader_fallback: bool = False,
) -> Options:
    """Check all options; ProgrammingError names the wrong one. Nothing is sent.

    A value of ``...`` is taken from the URL, then from the environment, then from the defaults.
    `redirect_policy` decides whether the client may connect to an address that a node reports.
    """
    for word, seconds in (
        ("timeout", timeout),
        ("connect_timeout", connect_timeout),
        ("max_staleness", max_staleness),
    ):
        if seconds is None or seconds is ...:
            continue
        if not (_is_number(seconds) and 0 < seconds < float("inf")):
            text = f"{word} must be a positive number of seconds, got {seconds!r}"
            raise exceptions.ProgrammingError(text)
    if not (_is_number(busy_timeout) and 0 <= busy_timeout < float("inf")):
        text = f"busy_timeout must be a number of seconds, 0 or more, got {busy_timeout!r}"
        raise exceptions.ProgrammingError(text)
    if types not in {"auto", "strict", "raw"}:
        text = f"types must be auto, strict or raw, got {types!r}"
        raise exceptions.ProgrammingError(text)
    config = _native.Config(
        None if target is None else hosts(target),
        database=database,
        connect_timeout=None if connect_timeout is ... else connect_timeout,
        tls=security(target, tls, secret),
        statements=_count("statement_cache_size", statement_cache_size, least=0),
        max_rows=None if max_rows is None else _count("max_rows", max_rows, least=0),
        max_frame_bytes=_count("max_frame_bytes", max_frame_bytes, least=4096),
        max_buffered_bytes=_count("max_buffered_bytes", max_buffered_bytes, least=0),
        redirect_policy=redirect_policy,
        consistency=None if consistency is ... else consistency,
        max_staleness=max_staleness,
        leader_fallback=leader_fallback,
        name=name,
    )
    return Options(
        config,
        config.timeout if timeout is ... else timeout,
        busy_timeout,
        types,
        reconnect,
        config.database if name is None else name,
        foreign_keys,
        config.consistency,
        sends_busy_timeout=busy_timeout != 5.0,  # noqa: PLR2004 - the default above
        max_frame_bytes=max_frame_bytes,
        has_default_timeout=timeout is ... and config.has_default_timeout,
    )


def options_among(arguments: Mapping[str, Any], target: Target | None, **renamed: Any) -> Options:
    """Call `options` with those arguments of a public function that are its keywords.

    Each such function lists the options in its signature, and passes its ``locals()``.
    """
    known = {name: arguments[name] for name in options.__kwdefaults__ or () if name in arguments}
    return options(target, **(known | renamed))


def hosts(target: Target) -> str | list[Host]:
    """Return the target in the form that the native module takes."""
    if isinstance(target, HasHosts):
        return target.connection_targets()
    if isinstance(target, str):
        return _encodable(target)
    if isinstance(target, os.PathLike):
        return f"file:{os.path.abspath(target)}"  # noqa: PTH100 - resolving links is not asked for
    try:
        return [_host(host) for host in target]
    except TypeError:
        kind = type(target).__name__  # the value may contain a secret
        text = f"connect to a URL, 'h1:9001', a list of these, a Node or a Client, not {kind}"
        raise exceptions.ProgrammingError(text) from None


def security(target: Target | None, tls: Security, secret: Secret | None = None) -> Any:
    """Return the TLS options in the form that the native module takes."""
    tls = chosen_security(target, tls, secret)
    if not isinstance(tls, (TLS, SecretTLS)):
        return tls
    return tuple(os.fspath(part) if isinstance(part, os.PathLike) else part for part in tls)


def chosen_security(target: object, tls: Security, secret: Secret | None) -> Security:
    """Return the given TLS options, or else those of the target."""
    if secret is not None:
        if tls:
            text = "secret and tls exclude each other"
            raise exceptions.ProgrammingError(text)
        return SecretTLS.of(secret)
    if tls is None and isinstance(target, HasTLS):
        return target.connection_tls()
    return tls


def _is_number(value: object) -> bool:
    return isinstance(value, (int, float))


def _count(word: str, value: Any, least: int) -> int:
    if not isinstance(value, int) or value < least:
        text = f"{word} must be an integer, {least} or more, got {value!r}"
        raise exceptions.ProgrammingError(text)
    return value


def _host(host: Any) -> str:
    if not isinstance(host, str):
        text = f"a host must be text like 'h1:9001', not {type(host).__name__}"
        raise exceptions.ProgrammingError(text)
    return _encodable(host)


def _encodable(target: str) -> str:
    # A UnicodeEncodeError would carry the whole target, which may contain a secret.
    if target.encode(errors="ignore").decode() != target:
        text = "the target holds a lone surrogate, which UTF-8 cannot encode"
        raise exceptions.ProgrammingError(text)
    return target


def deadline_after(seconds: float | None) -> float | None:
    """Return the time at which a timeout ends."""
    return None if seconds is None else monotonic() + seconds


def seconds_left(deadline: float | None) -> float | None:
    """Return the seconds until `deadline`, at least zero."""
    return None if deadline is None else max(deadline - monotonic(), 0.0)
