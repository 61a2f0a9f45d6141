"""Without TLS, a node accepts its own machine, the other nodes and `trusted_networks`."""

import os
import subprocess
import sys
import time

import pytest

import dqlite

pytestmark = [pytest.mark.cluster, pytest.mark.namespaces, pytest.mark.needs("ip", "nsenter")]

IPS = ["10.9.0.1", "10.9.0.2", "10.9.0.3"]
MEMBERS = [f"{ip}:9001" for ip in IPS]
NAMES = ["h1:9001", "h2:9001", "h3:9001"]
LAN = "10.9.0.0/24"

# A refusal must not wait for this timeout.
READ = """
with dqlite.connect(hosts, database="app", connect_timeout=3600) as conn:
    word = conn.fetchval("SELECT word FROM t")
word
"""
READ_ASYNC = """
import asyncio, dqlite.aio
async def read():
    async with dqlite.aio.connect(hosts, database="app", connect_timeout=3600) as conn:
        return await conn.fetchval("SELECT word FROM t")
asyncio.run(read())
"""
READ_OWN_COPY = """
with dqlite.connect(node.url, database="app", consistency="local", connect_timeout=1) as conn:
    word = conn.fetchval("SELECT word FROM t")
word
"""
WRITE = """
with node.connect("app") as conn:
    conn.execute("CREATE TABLE IF NOT EXISTS t AS SELECT '' AS word")
    conn.execute("UPDATE t SET word = ?", (word,))
None
"""
HTTP = """
import http.client, json
connection = http.client.HTTPConnection(host, 8080)
statement = {"type": "execute", "stmt": {"sql": "SELECT word FROM t"}}
connection.request(method, path, json.dumps({"requests": [statement]}))
response = connection.getresponse()
[response.status, response.read().decode()]
"""
# The version of the protocol, and LEADER.
CONNECT = """
import socket
raw = socket.create_connection((host, 9001))
raw.sendall(bytes.fromhex("0100000000000000" "0100000000000000" "0000000000000000"))
raw.recv(1000).decode("latin-1")
"""
# OPEN of the database `app`.
OPEN = """
raw.sendall(bytes.fromhex("0300000003000000") + b"app".ljust(24, b"\\0"))
raw.recv(1000).decode("latin-1")
"""
ADMIN = "dqlite.Client([node.address])"


def start_three(network, cluster=MEMBERS, machines=None, **options):
    machines = machines or [network.machine(ip) for ip in IPS]
    for machine, address in zip(machines, cluster, strict=True):
        machine.start(address, cluster=cluster, **options)
    for machine in machines:
        machine.run("node.wait_ready(60, survives=1)")
    machines[0].run(WRITE, word="first")
    return machines


def start_one(network, **options):
    machine = network.machine(IPS[0])
    machine.start(**options)
    machine.run(WRITE, word="first")
    return machine


def add(network, member, number, until):
    """Adds a node that knows no other, and waits until it has the data."""
    machine = network.machine(f"10.9.0.{number}")
    machine.start(node_id=number)
    member.run(f"{ADMIN}.add({number}, {machine.address!r})")
    machine.run("node.wait_ready(60)")
    until(lambda: "value" in machine.attempt(READ_OWN_COPY))
    return machine


def assert_refused(text, ip):
    assert f"{ip} is neither a member" in text
    assert "secret" in text
    assert "trusted_networks" in text


def test_stranger_is_told_what_to_set(network, until):
    first, *others = start_three(network)
    stranger = network.machine("10.9.0.99")

    for code in READ, READ_ASYNC:
        assert_refused(stranger.attempt(code, hosts=MEMBERS)["error"], stranger.ip)
        assert others[0].run(code, hosts=MEMBERS) == "first"
    assert_refused(stranger.run(CONNECT, host=first.ip), stranger.ip)
    for words in ["shell", f"{first.address}/app", "-e", "SELECT 1"], ["databases", first.address]:
        status, output = stranger.command(*words)
        assert status != 0
        assert_refused(output, stranger.ip)
    assert_refused(stranger.command("cluster", "status", first.address)[1], stranger.ip)

    assert first.run("node.status()")["guard"]["untrusted"] >= 5
    until(lambda: stranger.ip in first.log())
    assert first.log().count("a connection is refused") == 1


def test_stranger_with_a_secret_learns_that_the_node_has_none(network):
    first = start_one(network)
    stranger = network.machine("10.9.0.99", DQLITE_SECRET=os.urandom(32).hex())
    assert "peer has no secret" in stranger.attempt(READ, hosts=[first.address])["error"]


def test_silent_strangers_take_no_place_of_a_client(network):
    first = start_one(network, max_connections=2, trusted_networks=["10.9.0.50"])
    stranger, client = network.machine("10.9.0.99"), network.machine("10.9.0.50")
    stranger.run(
        "import socket\nall = [socket.create_connection((ip, 9001)) for _ in range(300)]\nNone",
        ip=first.ip,
    )
    assert client.run(READ, hosts=[first.address]) == "first"


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize(
    ("options", "trusted", "refused"),
    [
        ({}, "10.9.0.70", "10.9.0.99"),
        ({"trusted_networks": ["10.9.0.99"]}, "10.9.0.99", "10.9.0.70"),
    ],
)
def test_variable_is_the_default_of_the_option(network, shared, options, trusted, refused):
    first = network.machine(IPS[0], DQLITE_TRUSTED_NETWORKS="fd00::/8, 10.9.0.64/28")
    # This listener shows the addresses of IPv4 as mapped ones.
    first.start(bind_address="[::]:9001", shared=shared, shared_linger=0, **options)
    first.run(WRITE, word="first")

    assert network.machine(trusted).run(READ, hosts=[first.address]) == "first"
    assert_refused(network.machine(refused).attempt(READ, hosts=[first.address])["error"], refused)


def test_shared_node_takes_the_variable_of_a_later_program(network):
    first = start_one(network, shared=True, shared_linger=0)
    worker = "import dqlite; dqlite.Node('10.9.0.1:9001', 'data', shared=True).start()"
    first.run(
        "import os, subprocess, sys\n"
        "subprocess.check_call([sys.executable, '-c', worker], env=os.environ | env)",
        worker=worker,
        env={"DQLITE_TRUSTED_NETWORKS": LAN},
    )
    assert network.machine("10.9.0.99").run(READ, hosts=[first.address]) == "first"


def test_unit_has_the_variable():
    command = [sys.executable, "-m", "dqlite", "serve", "--print-unit", "--address", MEMBERS[0]]
    command += ["--data-dir", "/var/lib/dqlite/node"]
    env = os.environ | {"DQLITE_TRUSTED_NETWORKS": LAN}
    assert f"DQLITE_TRUSTED_NETWORKS={LAN}" in subprocess.check_output(command, env=env, text=True)


def test_malformed_network_prevents_the_start(tmp_path, addresses, monkeypatch):
    [address] = addresses(1)
    with pytest.raises(dqlite.Error, match="network such as"):
        dqlite.Node(address, tmp_path, trusted_networks=["10.0.0.0/33"])

    monkeypatch.setenv("DQLITE_TRUSTED_NETWORKS", "h1")
    with pytest.raises(dqlite.Error, match=r"trusted_networks.*must be an IP address"):
        dqlite.Node(address, tmp_path).start()


def test_ipv6_has_the_same_rules(network):
    machines = [network.machine(f"fd09::{number}") for number in (1, 2, 3)]
    cluster = [machine.address for machine in machines]
    start_three(network, cluster, machines, trusted_networks=["fd09::100/120"])

    assert network.machine("fd09::1ff").run(READ, hosts=cluster) == "first"
    assert_refused(network.machine("fd09::200").attempt(READ, hosts=cluster)["error"], "fd09::200")


@pytest.mark.parametrize("cluster", [MEMBERS, NAMES])
def test_members_may_have_second_addresses(network, cluster):
    network.set_names(h1=IPS[0], h2=IPS[1], h3=IPS[2])
    machines = [network.machine(f"10.9.0.10{number}", ip) for number, ip in enumerate(IPS)]
    for machine in machines:
        machine.shell("echo 1 > /proc/sys/net/ipv4/ip_nonlocal_bind")
    options = {"http_address": "0.0.0.0:8080", "trusted_networks": ["10.9.0.50"]}
    start_three(network, cluster, machines, **options)
    client = network.machine("10.9.0.50")

    for machine in machines:
        machine.run(WRITE, word=machine.ip)
        assert machine.run(READ, hosts=cluster) == machine.ip
        assert machine.run(READ_ASYNC, hosts=cluster) == machine.ip
        data = str(machine.folder / "data")
        for words in (
            ["cluster", "status", ",".join(cluster)],
            ["cluster", "status", data],
            ["shell", data, "app", "-e", "SELECT word FROM t"],
            ["shell", f"{data}/cluster.yaml", "app", "-e", "SELECT word FROM t"],
            ["backup", data, "app", "-o", str(machine.folder / "app.db")],
        ):
            status, output = machine.command(*words)
            assert status == 0, (words, output)
        status, body = client.run(HTTP, host=machine.ip, method="POST", path="/app/v3/pipeline")
        assert (status, machine.ip in body) == (200, True)


def test_member_gets_in_after_its_name_has_moved(network, until):
    network.set_names(h1=IPS[0], h2=IPS[1], h3=IPS[2])
    first, _, third = start_three(network, NAMES)
    third.run("node.stop()")
    third.power_off()
    first.run(WRITE, word="second")

    network.set_names(h1=IPS[0], h2=IPS[1], h3="10.9.0.33")
    moved = network.machine("10.9.0.33")
    assert moved.run(READ, hosts=NAMES[:2]) == "second"
    moved.start(NAMES[2], str(third.folder / "data"), cluster=NAMES)
    until(lambda: moved.attempt(READ_OWN_COPY).get("value") == "second")

    successor = network.machine(IPS[2])
    first.shell("ip neighbour flush all")
    assert_refused(successor.run(CONNECT, host=first.ip), IPS[2])


def test_members_get_in_while_their_names_do_not_resolve(network):
    network.set_names(h1=IPS[0], h2=IPS[1], h3=IPS[2])
    first, second, _ = start_three(network, NAMES)
    stranger = network.machine("10.9.0.99")
    assert second.run(READ, hosts=NAMES) == "first"

    # The node resolves the names before it refuses the stranger.
    network.set_names(h1=IPS[0])
    for _ in range(2):
        assert_refused(stranger.run(CONNECT, host=first.ip), stranger.ip)
    assert "not authorized" not in second.run(CONNECT, host=first.ip)


def test_refusal_has_the_name_that_does_not_resolve(network, until):
    first = start_one(network)
    first.run("node.stop()")
    first.start(cluster=[first.address, NAMES[1]])
    second = network.machine(IPS[1])
    until(lambda: "h2, which this node cannot resolve" in second.run(CONNECT, host=first.ip))


def test_nodes_join_after_the_printed_steps_of_a_recovery(network):
    old = start_three(network)
    for machine in reversed(old):
        machine.run("node.stop()")
    new = [network.machine(f"10.9.0.{number}") for number in (11, 12, 13)]
    folders = [str(machine.folder / "data") for machine in old]

    for before, machine, folder in zip(old, new, folders, strict=True):
        words = ["recover", folder, "--apply", f"--readdress={before.address}={machine.address}"]
        if machine is not new[0]:
            words += ["--join", new[0].address]
        status, output = machine.command(*words)
        assert status == 0, output
        assert f"start {new[0].address} with all nodes in its cluster list" in output

    new[0].start(data_dir=folders[0], cluster=[machine.address for machine in new])
    for machine, folder in zip(new[1:], folders[1:], strict=True):
        machine.start(data_dir=folder)
    for machine in new:
        machine.run("node.wait_ready(60, survives=1)")
        assert machine.run(READ, hosts=[machine.address]) == "first"


def test_node_without_data_accepts_the_leader_that_adds_it_and_then_no_stranger(network, until):
    first = start_one(network)
    second, stranger = network.machine(IPS[1]), network.machine("10.9.0.99")
    second.start(node_id=2)
    assert "neither" not in stranger.run(CONNECT, host=second.ip)

    first.run(f"dqlitepy.Client([node.address]).add(2, {second.address!r})")
    until(lambda: second.attempt(READ_OWN_COPY).get("value") == "first")

    assert_refused(stranger.run(OPEN), stranger.ip)
    assert_refused(stranger.run(CONNECT, host=second.ip), stranger.ip)


@pytest.mark.parametrize("remedy", ["add", "cluster", "trusted_networks"])
def test_refused_node_says_so_and_joins_after_the_remedy(network, until, remedy):
    first = start_one(network)
    second = network.machine(IPS[1])
    second.start(cluster=MEMBERS[:2])
    until(lambda: "neither" in second.log())
    assert_refused(second.log(), second.ip)
    assert "dqlite cluster add" in second.log()
    assert_refused(second.attempt("node.wait_ready(0.1)")["error"], second.ip)

    if remedy == "add":
        first.run(f"{ADMIN}.add(7, {second.address!r})")
    else:
        first.run("node.stop()")
        first.start(**{remedy: MEMBERS[:2] if remedy == "cluster" else [LAN]})
    until(lambda: second.attempt(READ_OWN_COPY).get("value") == "first")


def test_refused_node_creates_no_second_cluster(network, until):
    first = start_one(network)
    second = network.machine(IPS[1])
    second.start(cluster=[second.address, first.address], initial_state="new")
    until(lambda: "neither" in second.log())
    assert second.run("node.state") == "forming"


@pytest.mark.long
def test_node_that_waits_for_its_cluster_is_not_restarted(tmp_path, addresses):
    cluster = addresses(2)
    with dqlite.Node(cluster[1], tmp_path, cluster=cluster, start_timeout=5) as node:
        pid = node.pid
        time.sleep(17)  # The supervisor waits 10 s longer than `start_timeout` for a sign of life.
        assert (node.state, node.pid) == ("joining", pid)


def test_elastic_node_joins_by_the_discovery_address_and_leaves(network, until):
    network.hosts_file.write_text("".join(f"{ip} all\n" for ip in IPS))
    options = {"elastic": True, "discovery_address": "all:9001", "env": {"RESOLV_MULTI": "on"}}
    first, *_ = start_three(network, **options)

    fourth = network.machine("10.9.0.4")
    network.hosts_file.write_text("".join(f"{ip} all\n" for ip in [*IPS, fourth.ip]))
    fourth.start(cluster=MEMBERS, **options)
    until(lambda: fourth.attempt(READ_OWN_COPY).get("value") == "first")

    fourth.run("node.stop()")
    assert first.run(f"len({ADMIN}.cluster())") == 3


@pytest.mark.long
@pytest.mark.parametrize("ip", [IPS[2], "10.9.0.4"])
def test_dead_machine_is_replaced(network, until, ip):
    first, second, third = start_three(network)
    third.power_off()
    new = network.machine(ip)
    for machine in first, second:
        machine.shell("ip neighbour flush all")

    cluster = [*MEMBERS[:2], new.address]
    if ip != third.ip:
        for machine in first, second:
            machine.run("node.stop()")
            machine.start(cluster=cluster)
    new.start(cluster=cluster)
    until(lambda: new.attempt(READ_OWN_COPY).get("value") == "first")

    if ip != third.ip:
        status, output = first.command("cluster", "remove", third.address, "--yes", first.address)
        assert status == 0, output
    until(lambda: first.command("cluster", "status", first.address)[0] == 0)


def test_removed_member_learns_of_it_and_loses_its_sessions(network, until):
    first = start_one(network)
    second = add(network, first, 2, until)
    second.run(
        "conn = dqlite.connect(address, database='app', connect_timeout=3)\n"
        "conn.execute('BEGIN IMMEDIATE')\n"
        "conn.execute('DELETE FROM t').rowcount",
        address=first.address,
    )

    first.run(f"{ADMIN}.remove(2)")
    until(lambda: "error" in second.attempt("conn.fetchval('SELECT 1')"))
    until(lambda: second.run("node.state") == "removed")
    assert_refused(second.attempt(READ, hosts=[first.address])["error"], second.ip)
    assert first.run(READ, hosts=[first.address]) == "first"


def test_member_leaves_a_cluster_that_does_not_list_it(network, until):
    first = start_one(network)
    second = add(network, first, 2, until)
    second.run("node.leave()")
    assert first.run(f"len({ADMIN}.cluster())") == 1


@pytest.mark.long
@pytest.mark.parametrize("knows_a_member", [True, False])
def test_member_that_was_away_follows_a_leader_that_it_does_not_know(
    network, until, knows_a_member
):
    first = start_one(network)
    away = add(network, first, 2, until)
    until((away.folder / "data/cluster-id").exists)
    away.run("node.stop()")

    new = add(network, first, 3, until)
    add(network, first, 4, until)
    if not knows_a_member:
        add(network, first, 5, until)
    until(lambda: "value" in first.attempt(f"{ADMIN}.transfer(3)"))
    if not knows_a_member:
        first.run("node.leave()")
    new.run(WRITE, word="second")

    away.start(node_id=2)
    until(lambda: away.attempt(READ_OWN_COPY).get("value") == "second")
    away.run("node.wait_ready(60)")


@pytest.mark.long
def test_first_node_that_lost_its_disk_notices_its_former_members(network, until):
    first = start_one(network)
    for number in 2, 3:
        add(network, first, number, until)
    first.run("node.wait_ready(60, survives=1)")
    first.power_off()

    empty = network.machine(IPS[0])
    empty.start()
    for machine in network.machines[1:3]:
        machine.shell("ip neighbour flush all")
    until(lambda: "is not in the cluster of its peers" in empty.log())


def test_public_http_address_needs_protection(tmp_path, addresses):
    address, http = addresses(2)
    options = {"http_address": http.replace("127.0.0.1", "192.0.2.1"), "http_behind_proxy": True}
    with pytest.raises(dqlite.Error, match=r"http_address.*secret.*trusted_networks"):
        dqlite.Node(address, tmp_path, **options).start()


def test_http_port_applies_the_list(network):
    first = start_one(network, http_address="0.0.0.0:8080", trusted_networks=["10.9.0.50"])
    client, stranger = network.machine("10.9.0.50"), network.machine("10.9.0.99")
    request = {"host": first.ip, "method": "POST", "path": "/app/v3/pipeline"}

    for machine in first, client:
        status, body = machine.run(HTTP, **request)
        assert (status, "first" in body) == (200, True)
    status, body = stranger.run(HTTP, **request)
    assert status == 403
    assert_refused(body, stranger.ip)
    assert stranger.run(HTTP, host=first.ip, method="GET", path="/readyz")[0] == 200


def test_admin_port_shows_a_stranger_only_verdicts(network):
    first = start_one(network, admin_address="0.0.0.0:8080", admin_token=os.urandom(16).hex())
    stranger = network.machine("10.9.0.99")

    for path in "/", "/status", "/metrics", "/activity", "/sql/app/v3/pipeline":
        for method in "GET", "POST":
            assert stranger.run(HTTP, host=first.ip, method=method, path=path)[0] in {401, 403, 405}
    assert stranger.run(HTTP, host=first.ip, method="GET", path="/livez")[0] == 200
