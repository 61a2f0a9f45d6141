"""Conversion between SQLAlchemy URLs and the targets and options of `dqlite.connect`."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, get_args
from urllib.parse import parse_qsl, urlencode, urlsplit

from sqlalchemy import exc
from sqlalchemy.engine import URL, make_url

from dqlite import _native, exceptions
from dqlite._connect_options import TLS
from dqlite._core.options import chosen_security
from dqlite._core.transaction_control import SessionMode
from dqlite._frameworks.embedding import Embedding, embedding, take_node_options
from dqlite._frameworks.read_committed import READ_COMMITTED, is_read_committed

if TYPE_CHECKING:
    from dqlite._core.options import HasHosts

DEFAULT_PORT: Final = 9001
DEFAULT_DATABASE: Final = "default"

# `node.env` can have the keys for S3.
_SECRETS: Final = frozenset({"secret", "node.secret", "node.admin_token", "node.env"})

_nodes: Final[dict[str, HasHosts]] = {}
_names_of_dqlitepy: Final[set[str]] = set()


def register_node(node: HasHosts, name: str = "default") -> None:
    """Make URLs without a host connect to the cluster of this node.

    ``dqlite:///database`` is the node registered as ``"default"``, ``?node=name`` another one.
    """
    _nodes[name] = node
    _names_of_dqlitepy.discard(name)


def register_node_of_dqlitepy(node: HasHosts, name: str) -> None:
    """Do the same for a program that was written for dqlitepy's dialect."""
    register_node(node, name)
    _names_of_dqlitepy.add(name)


def is_node_of_dqlitepy(target: object) -> bool:
    """Return whether such a program has registered the target of a URL."""
    return any(node is target and name in _names_of_dqlitepy for name, node in _nodes.items())


def registered_node(name: str) -> HasHosts | None:
    """Return the node registered under a name, or None."""
    return _nodes.get(name)


def url(target: str | Sequence[str], *, aio: bool = False, sqlite: bool = False) -> URL:
    """Return the SQLAlchemy URL for a URL, a host or several hosts of `dqlite.connect`.

    It begins with ``dqlite://``, with `aio` ``dqlite+aio://``, and with `sqlite`
    ``sqlite+dqlite://``, which serves both kinds of engine.
    """
    text = target if isinstance(target, str) else ",".join(target)
    scheme, separator, rest = text.partition("://")
    if not separator:
        scheme, rest = "dqlite", text
    if scheme not in {"dqlite", "dqlites", "sqlite+dqlite"}:
        text = f"an SQLAlchemy URL cannot be made of one with the scheme {scheme!r}"
        raise exc.ArgumentError(text)
    parts = urlsplit(f"//{rest}")
    hosts = parts.netloc.split(",")
    query = [*parse_qsl(parts.query), *(("host", host) for host in hosts[1:])]
    if scheme == "dqlites" and not dict(query).keys() & {"secret", "secret_file"}:
        query.append(("tls", "1"))
    driver = "dqlite+aio" if aio else "dqlite"
    if sqlite or scheme == "sqlite+dqlite":
        driver = "sqlite+dqlite"

    secret = dict(query).get("secret")
    if secret:
        query = [(name, value) for name, value in query if name != "secret"]
    tail = f"?{urlencode(query)}" if query else ""
    made = make_url(f"{driver}://{hosts[0]}{parts.path}{tail}")
    return made.set(username="", password=secret) if secret else made


def target_of(address: URL) -> tuple[Any, dict[str, Any]]:
    """Return the target and the options of a URL; ArgumentError for an invalid URL."""
    query = _query_with_secret(address)
    hosts = [*_texts(query.pop("host", ())), *",".join(_texts(query.pop("hosts", ()))).split(",")]
    hosts = [host for host in hosts if host]
    hosts = [*_first_hosts(address), *hosts]
    data_dir, node_options = query.pop("data_dir", None), take_node_options(query)
    options = _options(query)
    _gather_tls(options)
    database = address.database or DEFAULT_DATABASE
    node = options.pop("node", None)
    if node_options and data_dir is None:
        text = "a dqlite URL has options for a node, but starts none; add data_dir"
        raise exc.ArgumentError(text)

    if data_dir is not None:
        target: Any = _embedded(hosts, data_dir, options, node_options)
    elif hosts:
        target = hosts
    elif node is not None or _nodes:
        target = _node(node or "default")
    else:
        target = None
        if not address.database:
            return target, options
    options["database"] = database
    return target, options


def arguments(given: Mapping[str, Any]) -> dict[str, Any]:
    """Return the checked options of `connect_args`; ArgumentError for an unknown option.

    Options of other dqlite drivers and of ``sqlite3`` are renamed or ignored.
    """
    options: dict[str, Any] = {}
    for key, value in given.items():
        name = _RENAMED.get(key, key)
        if name in _IGNORED:
            continue
        if name not in _KNOWN and name not in {"address", "database"}:
            others = ("address", "autocommit", "creator_fn", "database", "dial_func")
            known = ", ".join(sorted([*_KNOWN, *others]))
            text = f"unknown option {key!r} in connect_args; known are {known}"
            raise exc.ArgumentError(text)
        options[name] = value

    if options.get("max_frame_bytes", 0) is None:  # sqlalchemy-dqlite's word for the default
        del options["max_frame_bytes"]
    _gather_tls(options)
    return options


def with_hidden_secrets(address: URL) -> URL:
    """Return a URL whose text hides the secrets among its parameters, like a password."""
    return _URLWithSecrets(*address) if address.query.keys() & _SECRETS else address


class _URLWithSecrets(URL):
    __slots__ = ()

    def render_as_string(self, hide_password: bool = True) -> str:
        hidden = {name: "hidden" for name in _SECRETS if hide_password and name in self.query}
        return URL.render_as_string(self.update_query_dict(hidden), hide_password)


def _query_with_secret(address: URL) -> dict[str, Any]:
    """Return the parameters of a URL, with its password as `secret`."""
    if address.username:
        text = "a dqlite URL has no user name. Its password is the secret, as in ://:SECRET@host"
        raise exc.ArgumentError(text)

    query: dict[str, Any] = dict(address.query)
    if address.password is not None:
        if query.keys() & {"secret", "secret_file"}:
            text = "the password of a dqlite URL is its secret, so remove secret and secret_file"
            raise exc.ArgumentError(text)
        query["secret"] = str(address.password)
    return query


def _embedded(
    hosts: list[Any], data_dir: object, options: dict[str, Any], node_options: dict[str, Any]
) -> Embedding:
    """Return the cluster whose node the application runs."""
    try:
        tls = chosen_security(None, options.get("tls"), options.get("secret"))
        return embedding(hosts, data_dir, tls, node_options)
    except exceptions.ProgrammingError as error:
        raise exc.ArgumentError(str(error)) from None


def _first_hosts(address: URL) -> list[str]:
    """Return the hosts before the path: one, or several with the same port."""
    port = address.port or DEFAULT_PORT
    names = (address.host or "").split(",")
    return [f"[{name}]:{port}" if ":" in name else f"{name}:{port}" for name in names if name]


def _gather_tls(options: dict[str, Any]) -> None:
    """Combine the TLS options into one."""
    if (file := options.pop("secret_file", None)) is not None:
        options["secret"] = file
    wanted = options.pop("tls", None)
    files = [options.pop(name, None) for name in ("tls_ca", "tls_cert", "tls_key", "tls_name")]
    if not any(files):
        if wanted is not None:
            options["tls"] = wanted
        return
    if wanted is False:
        text = "a dqlite URL says tls=0 and names certificates"
        raise exc.ArgumentError(text)
    if files[0] is None:
        text = "a dqlite URL with tls_cert, tls_key or tls_name needs tls_ca"
        raise exc.ArgumentError(text)
    options["tls"] = TLS(*files)


def _node(name: str) -> HasHosts:
    try:
        return _nodes[name]
    except KeyError:
        text = f"no node was registered as {name!r}"
        raise exc.ArgumentError(text) from None


def _texts(value: str | Sequence[str]) -> list[str]:
    return [value] if isinstance(value, str) else list(value)


def _seconds(text: str) -> float | None:
    return None if text.lower() == "none" else _native.parse_duration(text)


def _boolean(text: str) -> bool:
    word = text.lower()
    if word in {"1", "true", "yes", "on"}:
        return True
    if word in {"0", "false", "no", "off"}:
        return False
    raise ValueError(text)


def _integer(text: str) -> int | None:
    return None if text.lower() == "none" else int(text)


def _choice(*words: str) -> Callable[[str], str]:
    def parse(text: str) -> str:
        word = text.lower()
        if word not in words:
            raise ValueError(text)
        return word

    return parse


def _isolation_level(text: str) -> str:
    if is_read_committed(text):
        return READ_COMMITTED
    return _choice("deferred", "immediate", "concurrent", "exclusive")(text)


_KNOWN: Final[Mapping[str, Callable[[str], Any]]] = {
    "timeout": _seconds,
    "statement_timeout": _seconds,
    "connect_timeout": _seconds,
    "busy_timeout": _seconds,
    "session_mode": _choice(*get_args(SessionMode)),
    "isolation_level": _isolation_level,
    "detect_types": int,
    "ddl_types": _choice("safe", "native"),
    "foreign_keys": _boolean,
    "consistency": _choice("leader", "linearizable", "local", "fresh"),
    "max_staleness": _seconds,
    "leader_fallback": _boolean,
    "statement_cache_size": int,
    "max_rows": _integer,
    "max_frame_bytes": _integer,
    "max_buffered_bytes": int,
    "tls": _boolean,
    "tls_ca": str,
    "secret": str,
    "secret_file": Path,
    "tls_cert": str,
    "tls_key": str,
    "tls_name": str,
    "node": str,
    "name": str,
}

# Names of sqlalchemy-dqlite and of `dqlite.connect` URLs. Options in `_IGNORED` are checked and
# have no effect.
_RENAMED: Final = {
    "dial_timeout": "connect_timeout",
    "attempt_timeout": "connect_timeout",
    "max_total_rows": "max_rows",
    "max_message_size": "max_frame_bytes",
    "ca": "tls_ca",
    "cert": "tls_cert",
    "key": "tls_key",
    "server_name": "tls_name",
    "cached_statements": "statement_cache_size",
}
_IGNORED: Final[Mapping[str, Callable[[str], Any]]] = {
    "close_timeout": _seconds,
    "max_continuation_frames": _integer,
    "trust_server_heartbeat": _boolean,
    "check_same_thread": _boolean,
    "uri": _boolean,
}


def _options(query: Mapping[str, str | Sequence[str]]) -> dict[str, Any]:
    options: dict[str, Any] = {}
    for key, value in query.items():
        text = value if isinstance(value, str) else value[-1]
        name = _RENAMED.get(key, key)
        parse = _KNOWN.get(name) or _IGNORED.get(name)
        if parse is None:
            known = ", ".join(sorted([*_KNOWN, "data_dir", "host", "hosts"]))
            text = f"unknown option {key!r} in a dqlite URL; known are {known}"
            raise exc.ArgumentError(text)
        try:
            parsed = parse(text)
        except ValueError:
            text = f"option {key}={text!r} of a dqlite URL is not valid"
            raise exc.ArgumentError(text) from None
        if name in _KNOWN and (name == key or name not in query):
            options[name] = parsed
    return options
