"""What Kubernetes does with deploy/kubernetes.yaml: pods, volumes, names and probes."""

from __future__ import annotations

import contextlib
import http.client
import os
import re
import shutil
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import yaml
from runtime import Container, Sandbox, until

MANIFEST = Path(__file__).parents[2] / "deploy/kubernetes.yaml"
OBJECTS = {one["kind"]: one for one in yaml.safe_load_all(MANIFEST.read_text())}
SET = OBJECTS["StatefulSet"]["spec"]
POD = SET["template"]["spec"]
[CONTAINER] = POD["containers"]
NAMESPACE = "shop"
DOMAIN = f"{SET['serviceName']}.{NAMESPACE}.svc"
SEARCH = f"{NAMESPACE}.svc.cluster.local svc.cluster.local cluster.local"


def pod_name(ordinal):
    return f"{OBJECTS['StatefulSet']['metadata']['name']}-{ordinal}"


def address(ordinal):
    return f"{pod_name(ordinal)}.{DOMAIN}:9001"


def environment(ordinal):
    fields = {
        "metadata.name": pod_name(ordinal),
        "metadata.namespace": NAMESPACE,
        "metadata.labels['apps.kubernetes.io/pod-index']": str(ordinal),
    }
    known = {}
    for variable in CONTAINER["env"]:
        text = variable.get("value") or fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
        known[variable["name"]] = re.sub(r"\$\((\w+)\)", lambda name: known[name[1]], text)
    return known


class Pod:
    """A container that is probed, and restarted when it ends."""

    def __init__(self, start):
        self.sandbox, self._start = Sandbox(), start
        self.container = start(self.sandbox)
        self.ready_since, self.restarts = None, 0
        self._deleted = threading.Event()
        self._kubelet = threading.Thread(target=self._watch, daemon=True)
        self._kubelet.start()

    def probe(self, kind):
        probe = CONTAINER[kind]
        request = probe["httpGet"]
        [port] = (it["containerPort"] for it in CONTAINER["ports"] if it["name"] == request["port"])
        timeout = probe.get("timeoutSeconds", 1)
        connection = http.client.HTTPConnection(self.sandbox.ip, port, timeout=timeout)
        with (
            contextlib.closing(connection),
            contextlib.suppress(OSError, http.client.HTTPException),
        ):
            connection.request("GET", request["path"])
            return connection.getresponse().status == http.HTTPStatus.OK
        return False

    def _watch(self):
        while self._probe_until_it_ends():
            self.container.stop(POD["terminationGracePeriodSeconds"])
            self.ready_since, self.restarts = None, self.restarts + 1
            self.container = self._start(self.sandbox)

    def _probe_until_it_ends(self):
        """Return True if the container needs a restart, and False if the pod is deleted."""
        failures, second = {"startupProbe": 0}, 0
        while not self._deleted.wait(1):
            second += 1
            for kind in [it for it in failures if second % CONTAINER[it]["periodSeconds"] == 0]:
                failures[kind] = 0 if self.probe(kind) else failures[kind] + 1
                has_failed = failures[kind] >= CONTAINER[kind]["failureThreshold"]
                if kind != "readinessProbe" and has_failed:
                    return True
                if kind == "readinessProbe" and (has_failed or not failures[kind]):
                    self.ready_since = None if has_failed else self.ready_since or time.monotonic()
            if failures == {"startupProbe": 0}:
                failures = {"livenessProbe": 0, "readinessProbe": 0}
            if self.container.process.poll() is not None:
                return True
        return False

    def delete(self, grace_s):
        self._deleted.set()
        self._kubelet.join()
        status = self.container.stop(grace_s)
        self.sandbox.close()
        return status


class StatefulSet:
    """Pods by their ordinals. Their volumes outlive them."""

    def __init__(self, image, names, folder, secret):
        self.image, self.names, self.folder = image, names, folder
        self.pods = {}
        # While this is set, the names keep the addresses that they have, as in a cache.
        self.names_lag = False
        [volume], group = POD["volumes"], POD["securityContext"]["fsGroup"]
        self.secret = folder / volume["name"] / "secret"
        self.secret.parent.mkdir()
        self.secret.write_text(secret)
        self.secret.chmod(volume["secret"]["defaultMode"])
        os.chown(self.secret, 0, group)

    def volume(self, ordinal):
        return self.folder / f"{SET['volumeClaimTemplates'][0]['metadata']['name']}-{ordinal}"

    def log(self, ordinal):
        return self.folder / f"{pod_name(ordinal)}.log"

    def create(self, *ordinals):
        self.pods |= _at_once(lambda it: Pod(lambda sandbox: self._start(it, sandbox)), ordinals)
        self._publish()

    def delete(self, *ordinals):
        grace_s = POD["terminationGracePeriodSeconds"]
        statuses = _at_once(lambda it: self.pods.pop(it).delete(grace_s), ordinals)
        self._publish()
        assert set(statuses.values()) == {0}, statuses

    def kill(self, *ordinals):
        _at_once(lambda it: self.pods.pop(it).delete(0), ordinals)
        self._publish()

    def lose_volumes(self, *ordinals):
        self.kill(*ordinals)
        for ordinal in ordinals:
            shutil.rmtree(self.volume(ordinal))

    def update_names(self):
        self.names_lag = False
        self._publish()

    def wait_ready(self, *ordinals, for_s=0):
        def is_ready(ordinal):
            since = self.pods[ordinal].ready_since
            return since is not None and time.monotonic() - since >= for_s

        until(lambda: all(map(is_ready, ordinals or self.pods)))

    def _publish(self):
        if not self.names_lag:
            everybody = OBJECTS["Service"]["spec"]["publishNotReadyAddresses"]
            self.names.records = {
                f"{pod_name(ordinal)}.{DOMAIN}.cluster.local": pod.sandbox.ip
                for ordinal, pod in self.pods.items()
                if everybody or pod.ready_since
            }

    def _start(self, ordinal, sandbox):
        volume = self.volume(ordinal)
        volume.mkdir(exist_ok=True)
        os.chown(volume, 0, POD["securityContext"]["fsGroup"])
        volume.chmod(0o2775)
        sources = {"data": volume, "secret": self.secret.parent}
        mounts = {
            mount["mountPath"]: (sources[mount["name"]], "ro" if mount.get("readOnly") else "rw")
            for mount in CONTAINER["volumeMounts"]
        }
        return Container(
            self.image,
            sandbox,
            arguments=CONTAINER["args"],
            environment=environment(ordinal),
            mounts=mounts | {"/etc/resolv.conf": (Path("/etc/resolv.conf"), "ro")},
            log=self.log(ordinal),
        )


def _at_once(action, ordinals):
    with ThreadPoolExecutor() as threads:
        return dict(zip(ordinals, threads.map(action, ordinals), strict=True))
