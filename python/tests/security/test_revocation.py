"""`dqlite secret revoke` and `show`, and what the cluster tells about credentials."""

from __future__ import annotations

import asyncio
import http.client
import json
import shutil
import ssl
import subprocess
import sys
import time
from contextlib import ExitStack, closing
from pathlib import Path
from typing import NamedTuple

import pytest

import dqlite
import dqlite.aio

SECRET = "b7e4a90c52d1436f8e0b6fd93c7a1258"


class Credential(NamedTuple):
    file: Path
    name: str


def command(*words):
    words = [sys.executable, "-m", "dqlite", *map(str, words)]
    return subprocess.run(words, capture_output=True, text=True, timeout=120, check=False)


def url(node, secret=SECRET):
    option = "secret_file" if isinstance(secret, Path) else "secret"
    return f"dqlite://{node.address}/app?{option}={secret}"


def revoke(node, name, *options):
    return command("secret", "revoke", name, url(node), *options)


def reads(node, credential):
    """Return whether this very node answers a query; fail for any refusal but a revocation."""
    try:
        with dqlite.connect(url(node, credential.file), consistency="local") as conn:
            conn.fetch("SELECT * FROM sqlite_schema")
    except dqlite.Error as error:
        if "revoked" not in str(error):
            raise
        return False
    return True


@pytest.fixture
def issue(tmp_path):
    (tmp_path / "secret").write_text(SECRET)

    def issue(name, *options):
        file = tmp_path / f"{len(list(tmp_path.iterdir()))}.credential"
        done = command("secret", "issue", tmp_path / "secret", "--name", name, *options, "-o", file)
        assert done.returncode == 0, done.stderr
        return Credential(file, done.stderr.split()[1].rstrip(";"))

    return issue


@pytest.fixture
def node(addresses, tmp_path):
    with dqlite.Node(addresses(1)[0], tmp_path / "n", secret=SECRET) as node:
        with node.connect("app") as conn:
            conn.execute("CREATE TABLE t (x)")
        yield node


@pytest.fixture
def cluster(addresses, tmp_path):
    with ExitStack() as stack:

        def start(size, survives, **options):
            hosts = addresses(size)
            options |= {"cluster": hosts, "secret": SECRET, "network_latency_ms": 100}
            nodes = [dqlite.Node(it, tmp_path / f"n{n}", **options) for n, it in enumerate(hosts)]
            for node in nodes:
                stack.callback(node.close)
                node.start()
            for node in nodes:
                node.wait_ready(60, survives=survives)
            return nodes

        yield start


@pytest.fixture
def certified(addresses, tmp_path):
    """A node with certificates, which administer if they are those of the node or of `ops`."""
    (address, admin), certs = addresses(2), tmp_path / "certs"
    assert command("tls", "init", certs, "--node", address, "--name", "db.example").returncode == 0
    assert command("tls", "issue", certs, "--client", "ops").returncode == 0
    with dqlite.Node(
        address,
        tmp_path / "n",
        tls_ca=certs / "ca.pem",
        tls_cert=certs / "127.0.0.1.pem",
        tls_key=certs / "127.0.0.1.key",
        tls_admin=["127.0.0.1", "ops"],
        # A listener on loopback has no HTTPS, unless its address has an unusual form.
        admin_address=admin.replace("127.0.0.1", "[::ffff:127.0.0.1]"),
    ) as node:
        node.wait_ready()

        def url_of(name):
            own = f"cert={certs / name}.pem&key={certs / name}.key"
            return f"dqlites://{address}/app?ca={certs / 'ca.pem'}&{own}"

        yield url_of, certs, admin


@pytest.fixture
def named(addresses, tmp_path):
    """Three nodes by the names of their certificates, which say nothing about their addresses."""
    names, hosts = ["db1.example", "db2.example", "db3.example"], addresses(3)
    certs = tmp_path / "certs"
    assert command("tls", "init", certs, "--node", *names, "--name", "cluster").returncode == 0

    def url_of(name):
        own = f"cert={certs / name}.pem&key={certs / name}.key&server_name=cluster"
        return f"dqlites://{','.join(hosts)}/app?ca={certs / 'ca.pem'}&{own}"

    with ExitStack() as stack:
        nodes, events = {}, []
        for name, host in zip(names, hosts, strict=True):
            nodes[name] = node = dqlite.Node(
                host,
                tmp_path / name,
                cluster=hosts,
                network_latency_ms=100,
                on_event=events.append,
                tls_ca=certs / "ca.pem",
                tls_cert=certs / f"{name}.pem",
                tls_key=certs / f"{name}.key",
                tls_server_name="cluster",
            )
            stack.callback(node.close)
            node.start()
        for node in nodes.values():
            node.wait_ready(60, survives=1)
        yield nodes, url_of, events


@pytest.mark.long
def test_certificate_of_a_member_is_revoked_only_after_its_removal(named, until):
    nodes, url_of, _ = named
    for name in nodes:
        done = command("secret", "revoke", name, url_of("client"))
        assert (done.returncode, "the certificate of the member" in done.stderr) == (1, True)

    # The removed node runs on, and still shows its certificate at its address.
    name, follower = next(it for it in nodes.items() if it[1].leader != it[1].address)
    done = command("cluster", "remove", follower.address, url_of("client"), "--yes")
    assert done.returncode == 0, done.stderr
    assert command("secret", "revoke", name, url_of("client")).returncode == 0
    follower.stop()
    until(lambda: "revoked" in command("sessions", url_of(name), "--timeout", "1s").stderr)


@pytest.mark.long
def test_members_whose_names_are_all_revoked_elect_a_leader(named, until):
    nodes, url_of, events = named
    for node in nodes.values():
        node.stop()
    for node in nodes.values():
        (Path(node.data_dir) / "revoked").write_text(json.dumps({"*.example": 1}))
        node.start()

    for node in nodes.values():
        node.wait_ready(60, survives=1)
        assert node.status()["revoked"]["names"] == ["*.example"]
    until(lambda: any(it.get("code") == "revoked_member" for it in events))
    assert command("secret", "revoke", "*.example", url_of("client"), "--undo").returncode == 0


def test_data_directory_checks_its_node_and_fails_if_others_refuse(cluster, issue, monkeypatch):
    leaked = issue("shop")
    nodes = cluster(2, survives=0)
    leader, other = sorted(nodes, key=lambda it: it.leader != it.address)
    assert reads(leader, leaked)

    done = command("secret", "revoke", leaked.name, leader.data_dir)
    assert (done.returncode, f"matches CN={leaked.name}" in done.stdout) == (1, True)
    (warning,) = done.stderr.splitlines()
    assert f"{other.address} refuses the check" in warning

    monkeypatch.setenv("DQLITE_SECRET", SECRET)
    for node in nodes:
        done = command("secret", "revoke", leaked.name, node.data_dir)
        assert (done.returncode, done.stderr) == (0, "")


def test_undoing_warns_of_another_name_of_the_credential(node, issue):
    leaked = issue("shop")
    for name in leaked.name, "shop", "a.example", "*.example", "other":
        assert revoke(node, name).returncode == 0

    for name, remaining in (leaked.name, "shop"), ("a.example", "*.example"):
        (warning,) = revoke(node, name, "--undo").stderr.splitlines()
        assert f"{remaining} is still revoked" in warning
    assert revoke(node, "shop", "--undo").stderr == ""
    assert reads(node, leaked)


@pytest.mark.long
def test_member_that_was_down_refuses_from_its_start_also_alone(cluster, issue, until):
    leaked, other = issue("shop"), issue("shop")
    *running, absent = nodes = cluster(3, survives=1)
    absent.stop()

    with dqlite.connect(url(running[0], leaked.file)) as holder:
        holder.execute("CREATE TABLE t (x)")
        holder.execute("BEGIN IMMEDIATE")
        done = revoke(running[0], f"CN={leaked.name}")
        assert (done.returncode, f"matches CN={leaked.name}" in done.stdout) == (0, True)
        assert f"{absent.address} was not checked" in done.stderr
        with pytest.raises(dqlite.Error):
            holder.execute("COMMIT")
    assert [reads(node, leaked) for node in running] == [False, False]

    absent.start()
    assert (reads(absent, leaked), reads(absent, other)) == (False, True)

    # Alone, the member cannot tell that the entry in its log is committed.
    until((Path(absent.data_dir) / "revoked").exists)
    for node in nodes:
        node.stop()
    absent.start()
    assert not reads(absent, leaked)


def test_spare_follows_a_revocation_and_its_undoing(cluster, issue):
    leaked = issue("shop")
    leader, spare = cluster(2, survives=0, two_node="spare")
    assert spare.role == "spare"

    assert revoke(leader, leaked.name).returncode == 0
    assert not reads(spare, leaked)

    # The spare returns with an older list, which must not bring the revocation back.
    spare.stop()
    assert revoke(leader, leaked.name, "--undo").returncode == 0
    spare.start()
    assert reads(leader, leaked)
    assert spare.status()["revoked"]["names"] == []


def test_log_has_the_revocation_without_the_file(node, issue, until):
    leaked = issue("shop")
    assert revoke(node, leaked.name).returncode == 0
    node.stop()
    (Path(node.data_dir) / "revoked").write_text("damaged")

    node.start()
    until(lambda: not reads(node, leaked))


def test_given_name_revokes_all_its_credentials_and_an_unknown_name_warns(node, issue):
    first, second, other = issue("shop"), issue("shop"), issue("shop-eu")
    assert reads(node, first)

    misspelt = revoke(node, "o'shop")
    assert (misspelt.returncode, "matches no credential" in misspelt.stderr) == (0, True)
    assert revoke(node, "shop").stderr == ""
    assert [reads(node, it) for it in (first, second, other)] == [False, False, True]

    refused = revoke(node, first.name, "--undo")
    assert (refused.returncode, """["o'shop", "shop"]""" in refused.stderr) == (1, True)
    assert revoke(node, "CN=Shop", "--undo").returncode == 0
    assert reads(node, first)


def test_secret_is_not_revoked_and_a_limited_credential_revokes_nothing(node, issue):
    for name in "CN=made from the cluster secret", "*.dqlite.internal":
        done = revoke(node, name)
        assert (done.returncode, "rotate the secret" in done.stderr) == (1, True)
    done = command("secret", "revoke", "shop", url(node, issue("writer").file))
    assert "cannot administer" in done.stderr
    assert node.status()["revoked"]["names"] == []

    node.set(tls_revoked=["CN=made from the cluster secret"])
    assert command("sessions", url(node)).returncode == 0


def test_certificates_of_members_and_of_the_caller_are_not_revoked(certified):
    url_of, _, _ = certified
    for name, reason in (
        ("127.0.0.1", "the certificate of the member"),
        ("*.example", "the certificate of the member"),
        ("ops", "the certificate of this connection"),
    ):
        done = command("secret", "revoke", name, url_of("ops"))
        assert (done.returncode, reason in done.stderr) == (1, True), done.stderr
    assert "tls_admin" in command("secret", "revoke", "ops", url_of("client")).stderr

    assert command("secret", "revoke", "ops", url_of("127.0.0.1")).returncode == 0
    assert "revoked" in command("sessions", url_of("ops")).stderr


def test_credential_with_the_name_of_a_members_host_is_revoked(node, issue):
    credential = issue("127.0.0.1")
    assert revoke(node, "127.0.0.1").returncode == 0
    assert not reads(node, credential)


def sign(certs, file, subject, host=None, days=100):
    """Make a certificate as a team's own CA would."""
    request = ["openssl", "req", "-x509", "-CA", "ca.pem", "-CAkey", "ca.key", "-subj", subject]
    request += ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    request += ["-addext", "basicConstraints=CA:FALSE", "-days", str(days)]
    request += ["-keyout", f"{file}.key", "-out", f"{file}.pem"]
    if host:
        request += ["-addext", f"subjectAltName=critical,DNS:{host}"]
    subprocess.run(request, cwd=certs, capture_output=True, check=True)


@pytest.mark.needs("openssl")
@pytest.mark.parametrize(
    ("subject", "name", "shown"),
    [
        ("/", "shop.example", "shop.example"),
        ("/O=Acme/UID=shop", "shop.example", "shop.example"),
        ("/CN=Doe, Jane", "Doe, Jane", "CN=Doe, Jane"),
        ("/CN=Acme, Inc.", "Acme", "CN=Acme, Inc."),
        ("/CN=Users/CN=jane", "CN=Users, CN=jane", "CN=Users, CN=jane"),
    ],
)
def test_certificate_of_another_tool_is_shown_and_revoked(certified, subject, name, shown):
    url_of, certs, _ = certified
    sign(certs, "own", subject, "shop.example")
    with dqlite.connect(url_of("own")), dqlite.Client(url_of("ops")) as admin:
        assert shown in {session.credential for session in admin.sessions()}

    assert f"matches {shown}" in command("secret", "revoke", name, url_of("ops")).stdout
    with pytest.raises(dqlite.Error, match="revoked"):
        dqlite.connect(url_of("own"))


@pytest.mark.needs("openssl")
def test_given_name_revokes_no_certificate_that_only_looks_like_a_credential(certified):
    url_of, certs, _ = certified
    sign(certs, "dated", "/CN=app-20261230")
    dqlite.connect(url_of("dated")).close()

    assert "matches no credential" in command("secret", "revoke", "app", url_of("ops")).stderr
    with dqlite.connect(url_of("dated")) as conn:
        assert conn.fetchval("SELECT 1") == 1


@pytest.mark.needs("openssl")
def test_each_certificate_with_a_shared_subject_is_a_match(certified):
    url_of, certs, _ = certified
    for name in "jane", "joe":
        sign(certs, name, "/CN=staff", f"{name}.example")
        dqlite.connect(url_of(name)).close()

    _, *matches = command("secret", "revoke", "staff", url_of("ops")).stdout.splitlines()
    assert [line.partition("; expires 2")[0] for line in matches] == [
        "  matches CN=staff (jane.example",
        "  matches CN=staff (joe.example",
    ]


@pytest.mark.needs("openssl")
def test_expiry_metric_has_the_shown_name(certified):
    url_of, certs, admin = certified
    sign(certs, "own", "/", "shop.example")
    dqlite.connect(url_of("own")).close()

    context = ssl.create_default_context(cafile=certs / "ca.pem")
    context.load_cert_chain(certs / "ops.pem", certs / "ops.key")
    with closing(http.client.HTTPSConnection(admin, context=context, timeout=60)) as browser:
        browser.request("GET", "/metrics")
        metrics = browser.getresponse().read().decode()
    assert 'dqlite_credential_expiry_timestamp_seconds{credential="shop.example"}' in metrics


@pytest.mark.long
@pytest.mark.needs("openssl")
def test_more_credentials_than_the_status_lists_warn_once(addresses, tmp_path, until):
    (address,), certs, events = addresses(1), tmp_path / "certs", []
    assert command("tls", "init", certs, "--node", address).returncode == 0
    files = {"tls_cert": certs / "127.0.0.1.pem", "tls_key": certs / "127.0.0.1.key"}
    options = {"tls_ca": certs / "ca.pem", "on_event": events.append, **files}

    def warnings():
        return [it["text"].split()[2] for it in events if it.get("code") == "credential_expiring"]

    def connect(name):
        sign(certs, name, f"/CN={name}", days=3)
        own = f"cert={certs / name}.pem&key={certs / name}.key"
        return dqlite.connect(f"dqlites://{address}/app?ca={certs / 'ca.pem'}&{own}")

    with dqlite.Node(address, tmp_path / "n", **options) as node, ExitStack() as stack:
        for number in range(260):
            stack.enter_context(connect(f"client{number}"))

        # Each of these warnings shows that the node has checked all connections again.
        for name in "later", "last":
            stack.enter_context(connect(name))
            until(lambda name=name: name in warnings())

        assert len(warnings()) == len(set(warnings())) == 262
        assert len(node.status()["credentials"]) == 256


def test_option_takes_the_names_that_the_status_lists(node):
    for name in "Jane Roe", "CN=Jane Roe, O=Example":
        assert revoke(node, name).returncode == 0
    names = node.status()["revoked"]["names"]
    node.set(tls_revoked=names)
    assert node.status()["settings"]["tls_revoked"] == ["cn=jane roe, o=example", "jane roe"]


FILL_DISK_AND_REVOKE = """
import subprocess, sys, dqlite
address, disk, secret = sys.argv[1:]
subprocess.run(["mount", "-t", "tmpfs", "-o", "size=72m", "tmpfs", disk], check=True)
with dqlite.Node(address, f"{disk}/n", secret=secret) as node, node.connect("app") as conn:
    conn.execute("CREATE TABLE t (x)")
    for size in 500_000, 3000:
        try:
            while True:
                conn.execute("INSERT INTO t VALUES (randomblob(?))", [size])
        except dqlite.OperationalError as error:
            print(error)
    target = f"dqlite://{address}?secret={secret}"
    subprocess.run([sys.executable, "-m", "dqlite", "secret", "revoke", "shop", target])
"""


@pytest.mark.namespaces
def test_first_revocation_is_committed_although_databases_cannot_grow(addresses, tmp_path):
    program = [sys.executable, "-c", FILL_DISK_AND_REVOKE, *addresses(1), tmp_path, SECRET]
    words = ["unshare", "--map-root-user", "--mount", *program]
    done = subprocess.run(words, capture_output=True, text=True, timeout=120, check=False)
    assert "databases cannot grow" in done.stdout, done.stderr
    assert "revoked shop" in done.stdout, done.stderr


def test_admin_pages_need_an_administrator_that_is_not_revoked(certified):
    url_of, certs, admin = certified

    def browser(name):
        context = ssl.create_default_context(cafile=certs / "ca.pem")
        context.load_cert_chain(certs / f"{name}.pem", certs / f"{name}.key")
        return closing(http.client.HTTPSConnection(admin, context=context, timeout=60))

    def status_of(connection):
        connection.request("GET", "/status")
        answer = connection.getresponse()
        answer.read()
        return answer.status

    with browser("client") as application, browser("ops") as operator:
        assert (status_of(application), status_of(operator)) == (403, 200)
        assert command("secret", "revoke", "ops", url_of("127.0.0.1")).returncode == 0
    with browser("ops") as operator:
        assert status_of(operator) == 403


def test_client_certificate_is_renewed(certified, tmp_path):
    url_of, certs, _ = certified
    assert command("tls", "issue", certs, "--client").returncode == 5
    for name in "client.pem", "client.key":
        shutil.move(certs / name, tmp_path)

    assert command("tls", "issue", certs, "--client").returncode == 0
    with dqlite.connect(url_of("client")) as conn:
        assert conn.fetchval("SELECT 1") == 1


def test_differing_options_degrade_the_cluster_for_every_caller(cluster, issue, until):
    monitor = issue("monitor", "--read-only")
    first, second = cluster(2, survives=0)
    first.set(tls_revoked=["shop"])

    for secret in SECRET, monitor.file:
        done = command("cluster", "status", url(first, secret))
        assert (done.returncode, "the revoked names differ" in done.stdout) == (1, True)
        assert "shop" not in done.stdout

    second.set(tls_revoked=["CN=shop"])
    until(lambda: command("cluster", "status", url(first)).returncode == 0)


def test_limited_credential_sees_blocked_writers_without_their_names(node, issue):
    monitor = issue("monitor", "--database", "other")
    with node.connect("payroll") as holder, node.connect("payroll", busy_timeout=3.1) as writer:
        holder.execute("BEGIN IMMEDIATE")
        with pytest.raises(dqlite.BusyError):
            writer.execute("BEGIN IMMEDIATE")
        done = command("cluster", "status", url(node, monitor.file))
    assert (done.returncode, "has blocked writers" in done.stdout) == (1, True)
    assert "payroll" not in done.stdout


def test_limited_credential_sees_a_failing_archive_without_its_place(
    addresses, issue, tmp_path, until
):
    (tmp_path / "file").touch()
    options = {"secret": SECRET, "archive": tmp_path / "file" / "archive"}
    with dqlite.Node(addresses(1)[0], tmp_path / "n", **options) as node:
        until(lambda: node.status()["archive_error"])
        done = command("cluster", "status", url(node, issue("monitor").file))
    assert (done.returncode, "has a failing archive" in done.stdout) == (1, True)
    assert str(tmp_path) not in done.stdout


def test_asyncio_node_takes_the_given_name_and_warns_of_an_unknown_one(
    addresses, issue, tmp_path, until
):
    leaked, events = issue("shop"), []
    options = {"secret": SECRET, "on_event": events.append}

    async def run():
        async with dqlite.aio.Node(addresses(1)[0], tmp_path / "n", **options) as node:
            assert reads(node, leaked)
            await node.set(tls_revoked=["shop", "shpo"])
            assert not reads(node, leaked)

    asyncio.run(run())
    (text,) = until(lambda: [it["text"] for it in events if it.get("code") == "revoked_unknown"])
    assert "shpo" in text


def test_both_node_classes_control_a_node_alike():
    of_one_database = {"open_db", "exec", "query", "begin", "commit", "rollback"}
    methods = {name for name, it in vars(dqlite.Node).items() if callable(it) and name[0] != "_"}
    assert methods - of_one_database - set(dir(dqlite.aio.Node)) == set()


def test_show_prints_name_rights_and_expiry(issue, tmp_path, until):
    reader = issue("reports", "--database", "app", "--read-only", "--valid-for", "90d")
    shown = command("secret", "show", reader.file)
    assert shown.returncode == 0
    for part in reader.name, "read-only", '"app"', "days left":
        assert part in shown.stdout

    document = json.loads(command("secret", "show", reader.file, "--json").stdout)
    assert (document["name"], document["databases"]) == (reader.name, ["app"])
    assert round((document["not_after"] - time.time()) / 86400) == 90

    secret = command("secret", "show", tmp_path / "secret").stdout
    assert ("never expires" in secret, SECRET in secret) == (True, False)

    brief = issue("brief", "--valid-for", "1s")
    until(lambda: command("secret", "show", brief.file).returncode == 3)
    assert brief.name in command("secret", "show", brief.file).stdout


def test_credential_warns_before_it_expires(node, issue, caplog, until):
    ending, lasting = issue("ending", "--valid-for", "108h"), issue("lasting")
    warning = f"the credential {ending.name} expires in 4 days"
    for credential in ending, ending, lasting:
        assert reads(node, credential)

    assert [warning in it.message for it in caplog.records if it.name == "dqlite"] == [True]
    until(lambda: any(warning in it.message for it in caplog.records if it.name == "dqlite.node"))
    assert warning in command("databases", url(node, ending.file)).stderr
    status = command("cluster", "status", url(node))
    assert (status.returncode, warning in status.stdout) == (0, True)
    assert lasting.name not in status.stdout

    assert revoke(node, ending.name).returncode == 0
    assert "expires" not in command("cluster", "status", url(node)).stdout


def test_archiver_is_a_session_that_can_be_killed(node, issue, tmp_path, until):
    copier = issue("copier", "--read-only")
    target = f"{node.address}?secret_file={copier.file}"
    words = [sys.executable, "-m", "dqlite", "archive", target, "-o", tmp_path / "copy"]
    with (
        dqlite.Client([node.address], secret=SECRET) as admin,
        subprocess.Popen(words, stderr=subprocess.PIPE, text=True) as archiver,
    ):
        try:
            # Before that, the archiver checks its rights in a short session.
            assert any("up to date" in line for line in archiver.stderr)
            until(lambda: len(admin.sessions()) == 1)

            (session,) = admin.sessions()
            assert (session.credential, session.database) == (f"CN={copier.name}", "*")
            assert command("kill", url(node), session.id).returncode == 0
            assert session.id not in [it.id for it in admin.sessions()]
        finally:
            archiver.kill()


@pytest.mark.long
def test_probes_of_nodes_are_no_sessions_but_readers_of_that_name_are(cluster):
    nodes = cluster(3, survives=1)
    follower = next(node for node in nodes if node.leader != node.address)
    options = {"consistency": "local", "max_staleness": 5, "secret": SECRET}
    with (
        dqlite.connect(follower.address, database="position", name="reader", **options) as conn,
        dqlite.Client([follower.address], secret=SECRET) as admin,
    ):
        conn.fetch("SELECT * FROM sqlite_schema")
        assert [it.application for it in admin.sessions()] == ["reader"]


def test_backup_of_an_uncovered_database_says_so(node, issue, tmp_path):
    target = url(node, issue("other", "--database", "other").file)
    done = command("backup", target, "-o", tmp_path / "app.db", "--patience", "1h")
    assert (done.returncode, "does not cover" in done.stderr) == (1, True)
    assert "acknowledged" not in done.stderr


def test_client_warns_before_its_credential_expires(node, issue, caplog):
    ending = issue("administrator", "--valid-for", "108h")
    dqlite.Client(url(node, ending.file)).databases()

    warning = f"the credential {ending.name} expires in 4 days"
    assert [warning in it.message for it in caplog.records if it.name == "dqlite"] == [True]


def test_elastic_node_forgets_the_revocations_of_its_former_cluster(addresses, tmp_path, until):
    first, second = addresses(2)
    options = {"secret": SECRET, "cluster": [first], "elastic": True}
    file = tmp_path / "elastic" / "revoked"
    with (
        dqlite.Node(first, tmp_path / "lost", secret=SECRET) as lost,
        dqlite.Node(second, file.parent, **options),
    ):
        assert revoke(lost, "shop").returncode == 0
        assert revoke(lost, "shop", "--undo").returncode == 0
        until(lambda: file.exists() and json.loads(file.read_text()) == {"shop": 2})

    with dqlite.Node(first, tmp_path / "rebuilt", secret=SECRET) as rebuilt:
        assert revoke(rebuilt, "shop").returncode == 0
        with dqlite.Node(second, file.parent, **options) as elastic:
            until(lambda: elastic.status()["revoked"]["names"] == ["shop"])
            assert rebuilt.status()["revoked"]["names"] == ["shop"]
