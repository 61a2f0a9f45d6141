"""The programs in examples/python and examples/django work, also while a leader fails."""

from __future__ import annotations

import asyncio
import importlib.util
import json
import os
import re
import signal
import subprocess
import sys
import uuid
from pathlib import Path

import httpx
import pytest

from dqlite.testing import Cluster, free_addresses

EXAMPLES = Path(__file__).parents[3] / "examples" / "python"
INDEX = EXAMPLES.parent / "README.md"
MANAGE = [sys.executable, EXAMPLES.parent / "django" / "manage.py"]


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path) as cluster:
        yield cluster


@pytest.mark.long
@pytest.mark.cluster
async def test_order_service_loses_no_request_in_failover(cluster, monkeypatch):
    monkeypatch.setenv("DQLITE_URL", cluster.url("shop"))
    spec = importlib.util.spec_from_file_location("orders_api", EXAMPLES / "orders_api.py")
    service = importlib.util.module_from_spec(spec)
    monkeypatch.setitem(sys.modules, "orders_api", service)
    spec.loader.exec_module(service)
    transport = httpx.ASGITransport(service.app)

    async def order(client):
        for _ in range(20):
            headers = {"Idempotency-Key": str(uuid.uuid4())}
            answer = await client.post("/orders", json={"item": 1, "count": 1}, headers=headers)
            assert answer.status_code == 200, answer.text

    async with (
        service.app.router.lifespan_context(service.app),
        httpx.AsyncClient(transport=transport, base_url="http://orders") as client,
    ):
        assert (await client.put("/items/1", params={"count": 100})).status_code == 200
        orders = asyncio.gather(*(order(client) for _ in range(4)))
        await asyncio.to_thread(cluster.kill)
        await orders
        assert (await client.get("/items/1")).json() == {"stock": 20}


@pytest.mark.long
@pytest.mark.cluster
def test_warehouse_ships_each_order_once_although_a_process_is_killed():
    command = [sys.executable, EXAMPLES / "warehouse.py"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.endswith("40 orders, 40 shipments\n")


@pytest.mark.long
@pytest.mark.cluster
def test_demo_writes_through_a_rolling_restart_and_a_kill():
    command = [sys.executable, EXAMPLES / "demo.py"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.count("has restarted") == 3
    assert done.stdout.splitlines()[-1].startswith("demo ok: 3 of 3 checks passed")


@pytest.fixture
def django_shop(tmp_path, until):
    """An HTTP client of the Django project, which runs as the index says."""
    env = os.environ | {"SHOP_DATA_DIR": str(tmp_path), "DJANGO_SETTINGS_MODULE": "shop.settings"}
    subprocess.run([*MANAGE, "migrate"], env=env, check=True)
    subprocess.run([*MANAGE, "makemigrations", "--check"], env=env, check=True)

    (address,) = free_addresses(1)
    command = [*MANAGE, "runserver", address]
    with (
        subprocess.Popen(command, env=env, start_new_session=True) as server,
        httpx.Client(base_url=f"http://{address}", timeout=None, trust_env=False) as client,
    ):

        def answers():
            assert server.poll() is None
            try:
                return client.get("/items/tea").status_code == 404
            except httpx.ConnectError:
                return False

        try:
            until(answers)
            yield client
        finally:
            os.killpg(server.pid, signal.SIGTERM)
    until(lambda: not (tmp_path / "workers.sock").exists())


@pytest.mark.long
@pytest.mark.cluster
def test_django_shop_answers_as_the_index_says(django_shop):
    session = r"^\$ curl (?:-X (\w+) )?'?[\d.:]+([^'\n]+)'?\n(.+)$"
    steps = re.findall(session, INDEX.read_text(), re.MULTILINE)
    assert len(steps) == 4
    for method, path, expected in steps:
        assert django_shop.request(method or "GET", path).json() == json.loads(expected)

    for path, status in [
        ("/items/tea/orders/1?quantity=9", 409),
        ("/items/tea/orders/2?quantity=-1", 400),
        ("/items/tea/orders/3", 400),
        ("/items/coffee/orders/4?quantity=1", 404),
    ]:
        assert django_shop.put(path).status_code == status, path
    assert django_shop.get("/items/tea").json() == {"stock": 8, "orders": 1}
