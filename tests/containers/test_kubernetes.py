"""Rehearsals of the life of a StatefulSet. None needs a hand, and none founds a second cluster."""

from __future__ import annotations

import itertools
import json
import threading
import time

import kubernetes_validate
import pytest
from runtime import run, until
from stateful_set import OBJECTS, POD, SET, StatefulSet, address

import dqlite
from dqlite._node.diagnostics import executable

FIRST = range(SET["replicas"])
# A node that waits tries again every second.
SEVERAL_ROUNDS_S = 5


class Rehearsal(StatefulSet):
    """A StatefulSet with an application that numbers its writes."""

    def __init__(self, *arguments):
        super().__init__(*arguments, run(executable(), "secret", "new"))
        hosts = ",".join(map(address, FIRST))
        self.url = f"dqlites://{hosts}/app?secret_file={self.secret}"
        self.numbers, self.acknowledged, self.cluster_ids = itertools.count(), set(), set()

    def write(self, connection):
        number = next(self.numbers)
        connection.execute("INSERT INTO writes VALUES (?)", [number])
        self.acknowledged.add(number)

    def command(self, ordinal, *words):
        return self.pods[ordinal].container.execute("dqlite", *words)

    def status(self, ordinal):
        return json.loads(self.command(ordinal, "cluster", "status", "--json").stdout)

    def cluster_id(self, ordinal):
        file = self.volume(ordinal) / "node/cluster-id"
        return file.read_text().split()[0] if file.exists() else None

    def has_logged(self, ordinal, text):
        return text in self.log(ordinal).read_text()

    def check(self):
        """The pods are exactly the members of the one healthy cluster, which has every write."""

        def is_whole():
            status = self.status(min(self.pods))
            members = sorted(member["address"] for member in status["members"])
            return status["verdict"] == "healthy" and members == sorted(map(address, self.pods))

        self.wait_ready()
        until(is_whole)
        self.cluster_ids |= {until(lambda it=it: self.cluster_id(it)) for it in self.pods}
        assert len(self.cluster_ids) == 1
        with dqlite.connect(self.url, timeout=60, connect_timeout=60) as connection:
            connection.execute("CREATE TABLE IF NOT EXISTS writes (n INTEGER PRIMARY KEY)")
            self.write(connection)
            assert self.acknowledged <= {n for (n,) in connection.fetch("SELECT n FROM writes")}

    def check_waiting(self, *ordinals):
        """These pods stay alive, and neither become ready nor get a cluster."""
        until(lambda: all(self.pods[it].probe("livenessProbe") for it in ordinals))
        time.sleep(SEVERAL_ROUNDS_S)
        for ordinal in ordinals:
            pod = self.pods[ordinal]
            assert (pod.ready_since, pod.restarts, self.cluster_id(ordinal)) == (None, 0, None)


@pytest.fixture
def pods(image, names, tmp_path):
    pods = Rehearsal(image, names, tmp_path)
    yield pods
    pods.kill(*pods.pods)
    for log in sorted(tmp_path.glob("*.log")):
        print(log.name, log.read_text(), sep="\n")


@pytest.fixture
def running(pods):
    pods.create(*FIRST)
    pods.check()
    return pods


@pytest.mark.parametrize("version", ["1.32", kubernetes_validate.utils.latest_version()])
@pytest.mark.parametrize("kind", OBJECTS)
def test_manifest_fits_the_schemas(kind, version):
    kubernetes_validate.validate(OBJECTS[kind], version, strict=True)


def test_manifest_fits_itself_and_the_image(image):
    labels = SET["template"]["metadata"]["labels"]
    assert OBJECTS["Service"]["spec"]["selector"] == labels == SET["selector"]["matchLabels"]
    assert OBJECTS["PodDisruptionBudget"]["spec"]["selector"] == SET["selector"]
    assert OBJECTS["Service"]["metadata"]["name"] == SET["serviceName"]
    assert "{runAsUser}:{runAsGroup}".format(**POD["securityContext"]) == image.config["User"]
    version = image.config["Labels"]["org.opencontainers.image.version"]
    assert POD["containers"][0]["image"] == f"dqlite:{version}"


@pytest.mark.parametrize("order", [(0, 1, 2), (2, 1, 0)])
def test_pods_start_one_after_the_other(pods, order):
    for ordinal in order[:-1]:
        pods.create(ordinal)
        pods.check_waiting(*pods.pods)
    pods.create(order[-1])
    pods.check()


def test_more_pods_than_the_list_start_at_once(pods):
    pods.create(*range(5))
    pods.check()


def test_names_resolve_late(pods):
    pods.names_lag = True
    pods.create(*FIRST)
    pods.check_waiting(*FIRST)
    pods.update_names()
    pods.check()


@pytest.mark.parametrize("end", [Rehearsal.delete, Rehearsal.kill])
def test_all_pods_get_new_addresses(running, end):
    running.names_lag = True
    end(running, *FIRST)
    running.create(*FIRST)
    until(lambda: all(pod.probe("livenessProbe") for pod in running.pods.values()))
    time.sleep(SEVERAL_ROUNDS_S)
    running.update_names()
    running.check()


def test_pod_is_not_ready_while_the_leader_dials_its_old_address(running):
    running.names_lag = True
    running.delete(2)
    running.create(2)
    until(
        lambda: (
            running.command(2, "healthcheck", "--admin", "https://127.0.0.1:9100").returncode == 0
        )
    )
    assert not running.pods[2].probe("readinessProbe")
    running.update_names()
    running.check()


@pytest.mark.parametrize("replicas", [3, 5])
def test_rolling_restart_under_writes(pods, replicas):
    pods.create(*range(replicas))
    pods.check()
    done, failures = threading.Event(), []

    def write():
        with dqlite.connect(pods.url, timeout=60, connect_timeout=60) as connection:
            while not done.wait(0.05):
                try:
                    pods.write(connection)
                except dqlite.Error as error:
                    failures.append(error)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        for ordinal in reversed(range(replicas)):
            pods.delete(ordinal)
            pods.create(ordinal)
            pods.wait_ready(ordinal, for_s=SET["minReadySeconds"])
            before = len(pods.acknowledged)
            until(lambda before=before: len(pods.acknowledged) > before)
    finally:
        done.set()
        writer.join()
    pods.check()
    print(f"{len(pods.acknowledged)} writes, failures: {failures}")
    assert [error for error in failures if error.outcome != "unknown"] == []


def test_growing_shrinking_and_growing_again(running):
    for _ in range(2):
        running.create(3, 4)
        running.check()
        running.delete(3, 4)
        running.check()
    running.create(3)
    running.check()
    assert len(list(running.volume(3).glob("node/former-*"))) == 1


def test_shrinking_deletes_the_leader_and_a_majority_of_the_voters(running):
    running.create(3, 4)
    running.check()
    for ordinal in (1, 2):
        running.delete(ordinal)
    running.create(1, 2)
    running.check()
    assert running.command(0, "cluster", "transfer", address(4)).returncode == 0
    voters = {it["address"] for it in running.status(0)["members"] if it["role"] == "voter"}
    assert voters == {address(0), address(3), address(4)}
    running.delete(3, 4)
    running.check()


def test_five_pods_stop_at_once_and_three_return(running):
    running.create(3, 4)
    running.check()
    running.delete(*range(5))
    running.create(*FIRST)
    running.wait_ready()
    running.create(3, 4)
    running.check()


def test_first_pod_loses_its_volume(running):
    running.lose_volumes(0)
    running.create(0)
    running.check()


def test_first_pod_loses_its_volume_while_the_others_are_gone(running):
    running.kill(1, 2)
    running.lose_volumes(0)
    running.create(0)
    running.check_waiting(0)
    running.create(1, 2)
    running.check()


def test_all_listed_pods_lose_their_volumes_while_others_have_the_data(running):
    running.create(3, 4)
    running.check()
    running.lose_volumes(*FIRST)
    running.create(*FIRST)
    running.check_waiting(*FIRST)


@pytest.mark.parametrize("ordinal", [0, 3])
def test_removed_pod_returns_with_its_old_volume(running, ordinal):
    running.create(3)
    running.check()
    running.kill(ordinal)
    remove = ["cluster", "remove", "--yes", address(ordinal)]
    until(lambda: running.command(1, *remove).returncode == 0)
    running.check()
    running.create(ordinal)
    running.check()
    assert running.has_logged(ordinal, "joining with a new id")
