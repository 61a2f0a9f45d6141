"""The keyword options of `Node`."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence
from typing import Any, Literal, TypedDict

from dqlite import exceptions
from dqlite._connect_options import TLS
from dqlite._core.options import SecretTLS

Path = str | os.PathLike[str]


class NodeOptions(TypedDict, total=False):
    """Options of a node. None means the default; times without a unit are in seconds.

    address: HOST:PORT; required
        The address that clients and other nodes connect to.
    data_dir: path; required
        The directory that stores all data of the node.
    node_id: 64-bit integer from 1
        The id of the node, used at its first start only. By default the node chooses one. A
        member that has lost its data rejoins with a new id.
    bind_address: HOST:PORT
        The address that the node listens on, if it differs from `address`. The host may be a
        wildcard.
    unix_socket: path, true or false; default true
        The Unix socket for programs on the same machine: a path, `true` for `node.sock` in the
        data directory, or `false` for none.
    cluster: list of HOST:PORT
        The addresses of all nodes, in the same order on each node. The first node bootstraps
        the cluster if none exists yet; the others join it.
    initial_state: auto, new, existing; default auto
        The behaviour of a node with an empty data directory: `new` bootstraps the cluster even
        if other nodes are down, `existing` only joins.
    failure_domain: 64-bit integer from 0; default 0
        Nodes with the same number are expected to fail together, such as those in one rack.
        Voters are spread over the failure domains.
    weight: integer, 0 to 2147483647; default 0
        Nodes with a lower weight are promoted first.
    network_latency_ms: integer, 1 to 3600000; default 20
        The one-way latency between nodes. The election timeout is 15 to 30 times this, and
        grows under pressure. All nodes need the same value.
    busy_timeout_ms: integer, 0 to 3600000; default 5000
        How long a write waits while another transaction holds the write lock.
    snapshot_threshold: integer, 1 to 130000; default 65000
        The maximum number of log entries between two snapshots. The cost of the log usually
        triggers a snapshot earlier. If only `snapshot_trailing` is set, the default is 1024.
    snapshot_trailing: integer, 4 to 130000; default 130000
        The maximum number of log entries that remain after a snapshot, for lagging nodes. At
        least `snapshot_threshold`. The size of the log can leave fewer. If only
        `snapshot_threshold` is set, the default is 8192.
    copy_bytes_per_second: integer, 0 to 1099511627776; default 0
        The maximum rate at which this node fetches a snapshot from the leader; 0 means no
        limit.
    memory_limit_bytes: integer, 0 to 1125899906842624
        The memory that the node may use. The cache and the log in memory follow from it. By
        default 80 % of the memory of the machine or container; 0 means no limit.
    on_damage: rejoin, fail; default rejoin
        What to do with corrupt data while the other voters have a leader: `rejoin` moves the
        data aside and rejoins, `fail` does not start.
    manage_roles: true or false; default true
        Lets this node assign roles while it is the leader.
    voters: odd integer, 1 to 99; default 3
        The desired number of voters.
    standbys: integer, 0 to 99; default 3
        The desired number of stand-bys. They store the data and do not vote.
    two_node: standby, spare, voters; default standby
        The role of the second node in a cluster of exactly two.
    roles_interval: seconds, 0.1 to 3600; default 10
        The interval between checks of the roles.
    offline_after: seconds, 0.5 to 3600; default 10
        A member that does not respond for this long loses its role to another one. At least two
        election timeouts.
    handover_timeout: seconds, 0 to 60; default 8
        Before a stop, the node has this long to transfer leadership and the role of voter; 0
        disables the transfer. It includes up to 5 s for open writing transactions.
    secret: text
        A secret that all nodes and clients of the cluster share. It enables TLS without
        certificate files. `dqlite secret new` creates one. The default is `DQLITE_SECRET`.
    secret_file: path
        A file that contains the secret. The default is `DQLITE_SECRET_FILE`.
    tls_cert: path
        The certificate for clients and other nodes, a PEM file. Together with `tls_key` and
        `tls_ca` it enables TLS.
    tls_key: path
        The key of the certificate, a PEM file.
    tls_ca: path
        The CA certificates that sign the certificates of clients and other nodes, a PEM file.
    tls_server_name: host name
        The name in the certificates of all nodes. By default it is the host of the address.
    tls_min_version: 1.3, 1.2; default 1.3
        The minimum TLS version that is accepted.
    tls_admin: list of names, IP addresses or *.DOMAIN
        Only certificates with one of these names may change members and roles and copy
        databases. `*.` at the start of a name stands for one label. If empty, all valid
        certificates may.
    max_connections: integer, 1 to 100000; default 1024
        The maximum number of connections that use a database. Operators and other nodes connect
        beyond it.
    max_frame_bytes: integer, 65536 to 1073741824; default 134217728
        The maximum size of a request.
    max_reply_bytes: integer, 67108864 to 1073741824; default 1073741824
        The maximum size of a row, of a dump, and of all rows that a write returns outside a
        transaction. Rounded up to a power of two, and at least `max_frame_bytes`.
    idle_in_transaction_timeout: seconds, 0 to 604800; default 300
        A connection without a request for this long is closed if a transaction is open; 0
        disables it.
    progress_timeout: seconds, 0 to 3600; default 30
        A connection is closed if the client stops in the middle of a request for this long; 0
        disables it. A client that reads no rows for this long is closed only if it keeps a
        writer waiting, or has passed `statement_timeout`.
    statement_timeout: seconds, 0 to 604800; default 0
        A statement that runs longer is interrupted; 0 disables it.
    keepalive: three integers, 1 to 32767; default 3, 3, 3
        TCP keep-alive of client connections: idle seconds, seconds between probes, and the
        number of probes. A client that keeps writers waiting is probed each second, and gets a
        quarter of that time since its last answer, but at least 3 s.
    admin_address: HOST:PORT
        The address at which the node serves health checks, metrics and the web console over
        HTTP. By default there is none. Beyond loopback it needs TLS or `admin_token`.
    admin_token: text
        A token of at least 16 characters that requests to `admin_address` must contain, except
        those for `/livez`, `/readyz` and `/leader`. With it they need no client certificate.
    log_level: error, warn, info, debug, trace; default info
        The minimum log level.
    trace_sql: off, error, warn, info, debug, trace; default off
        The log level of executed statements. They are logged with their duration and without
        parameters.
    slow_statement_ms: integer, 0 to 4294967295; default 0
        Logs statements that take longer than this; 0 logs none.
    page_file_threshold_bytes: integer, 0 to 524288000
        With more data, the node moves it from memory to the page file, once. By default 128
        MiB, or a quarter of `memory_limit_bytes` if that is less.
    page_cache_bytes: integer, 65536 to 1099511627776
        The memory for pages of the page file. By default a quarter of `memory_limit_bytes`, or
        1 GiB without a limit.
    whole_pages: true or false; default false
        Keeps whole pages in the log instead of their differences, as upstream does. While one
        voter or stand-by has this option, it holds for the whole cluster.
    admin_token_file: path
        A file that contains the admin token. It is reloaded when it has changed.
    tls_revoked: list of names, IP addresses or *.DOMAIN
        Limited credentials and certificates with one of these names are refused, and their
        connections are closed. Give all nodes the same list.
    trusted_networks: list of IP addresses or networks
        Without TLS, a node accepts only its own machine, its members, its `cluster` list and
        these networks. The default is `DQLITE_TRUSTED_NETWORKS`, with commas.
    archive: path
        A folder or `s3://BUCKET/PREFIX` to which the leader writes a continuous backup. Give
        all nodes the same one.
    archive_keep: text with a unit, from 60s; or seconds, from a day; default 604800
        How far back a restore from `archive` must be able to go. The default value does not
        shorten a longer time that the archive has stored.
    archive_key_file: path
        A file from `dqlite secret new`, with which `archive` is encrypted.
    extensions: list of paths
        SQLite extensions, as shared libraries, that every connection loads. They run with the
        rights of the node. All nodes need the same ones.
    elastic: true or false; default false
        For nodes that an orchestrator adds and deletes. A node that is not in its own `cluster`
        list leaves the cluster when it stops. A node that has left or was removed joins again
        at its next start, with a new id.
    discovery_address: HOST:PORT
        A name that resolves to all nodes, also those beyond `cluster`, such as a headless
        service. The first node bootstraps only if none of them has a cluster.
    http_address: HOST:PORT
        The address at which the node serves SQL over HTTP, for the clients of libSQL and Turso.
        By default there is none.
    http_database: text
        The database for requests to `http_address` whose URL names none.
    http_cert: path
        The certificate for HTTPS at `http_address`, in PEM. By default it is `tls_cert`. It is
        reloaded when it has changed.
    http_key: path
        The private key of `http_cert`, in PEM.
    http_behind_proxy: true or false; default false
        A proxy in front of `http_address` does the TLS. Without this option, a cluster with TLS
        serves plain HTTP only on loopback.
    http_hosts: list of names, IP addresses or *.DOMAIN
        Further names under which a cluster without TLS may be asked at `http_address`, such as
        that of its load balancer.
    http_drops_keep_rows: true or false; default false
        Over HTTP, `DROP TABLE` ignores foreign keys, so a tool can rebuild a table that has
        child rows. Otherwise such a drop is refused. Give all nodes the same value.
    executable: path
        The executable `dqlite`. By default the supervisor searches `DQLITE_EXECUTABLE`, the
        directory of the running executable and `PATH`; Python uses that of its package.
    start_timeout: seconds, 0.001 to 86400; default 30
        The timeout for a node to start accepting connections. It is extended while the node
        loads its data.
    ready_grace: seconds, 0 to 3600; default 1
        How long a start then waits for the node to become ready.
    stop_timeout: seconds, 1 to 3600; default 15
        The timeout for a node to stop. After that its process is killed.
    restart: on-crash, never; default on-crash
        Restarts the process after a crash. A node that is not embedded stays down after more
        than five crashes in a minute. Kills from outside do not count.
    env: names and values
        Additional environment variables of the process.
    shared: true or false; default false
        All processes with this option and the same `data_dir`, such as the workers of a web
        server, use one node. The node runs as long as any of them.
    shared_linger: seconds, 0 to 3600; default 30
        How long a `shared` node without workers waits for new ones, as during a reload. The
        wait ends early when the parent process of the workers has ended.
    """

    unix_socket: Path | bool | None
    initial_state: Literal["auto", "new", "existing"] | None
    failure_domain: int | None
    weight: int | None
    snapshot_threshold: int | None
    snapshot_trailing: int | None
    copy_bytes_per_second: int | None
    memory_limit_bytes: int | None
    manage_roles: bool | None
    voters: int | None
    standbys: int | None
    two_node: Literal["standby", "spare", "voters"] | None
    roles_interval: float | None
    offline_after: float | None
    handover_timeout: float | None
    secret: str | None
    secret_file: Path | None
    tls_cert: Path | None
    tls_key: Path | None
    tls_ca: Path | None
    tls_server_name: str | None
    tls_min_version: Literal["1.3", "1.2"] | None
    tls_admin: Sequence[str] | None
    max_connections: int | None
    max_frame_bytes: int | None
    max_reply_bytes: int | None
    idle_in_transaction_timeout: float | None
    progress_timeout: float | None
    statement_timeout: float | None
    keepalive: tuple[int, int, int] | None
    admin_address: str | None
    admin_token: str | None
    log_level: Literal["error", "warn", "info", "debug", "trace"] | None
    trace_sql: Literal["off", "error", "warn", "info", "debug", "trace"] | None
    slow_statement_ms: int | None
    page_file_threshold_bytes: int | None
    page_cache_bytes: int | None
    whole_pages: bool | None
    admin_token_file: Path | None
    tls_revoked: Sequence[str] | None
    trusted_networks: Sequence[str] | None
    archive: Path | None
    archive_keep: float | str | None
    archive_key_file: Path | None
    extensions: Sequence[Path] | None
    elastic: bool | None
    discovery_address: str | None
    http_address: str | None
    http_database: str | None
    http_cert: Path | None
    http_key: Path | None
    http_behind_proxy: bool | None
    http_hosts: Sequence[str] | None
    http_drops_keep_rows: bool | None
    executable: Path | None
    start_timeout: float | None
    ready_grace: float | None
    stop_timeout: float | None
    restart: Literal["on-crash", "never"] | None
    env: Mapping[str, str] | None
    shared: bool | None
    shared_linger: float | None


def present(options: dict[str, Any]) -> dict[str, Any]:
    """Return the options that are not None."""
    return {name: value for name, value in options.items() if value is not None}


def own_tls(options: dict[str, Any]) -> TLS | SecretTLS | None:
    """Return the TLS options with which to connect to a node that has these options."""
    secret, file = options.get("secret"), options.get("secret_file")
    if secret is not None or file is not None:
        return SecretTLS(secret, None if file is None else os.fspath(file))
    files: list[Any] = [
        options.get(name) for name in ("tls_ca", "tls_cert", "tls_key", "tls_server_name")
    ]
    return None if files[0] is None else TLS(*files)


def options_json(options: dict[str, Any]) -> str:
    """Return the options as JSON; paths become text."""
    try:
        return json.dumps(options, default=os.fspath)
    except (TypeError, ValueError) as error:
        text = f"options of a node must be numbers, text, paths, lists: {error}"
        raise exceptions.NodeConfigError(text) from error
