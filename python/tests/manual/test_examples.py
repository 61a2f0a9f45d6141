"""The programs in examples/python work, also while a leader fails."""

from __future__ import annotations

import asyncio
import importlib.util
import subprocess
import sys
import uuid
from pathlib import Path

import httpx
import pytest

from dqlite.testing import Cluster

EXAMPLES = Path(__file__).parents[3] / "examples" / "python"


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path) as cluster:
        yield cluster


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


@pytest.mark.cluster
def test_warehouse_ships_each_order_once_although_a_process_is_killed():
    command = [sys.executable, EXAMPLES / "warehouse.py"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.endswith("40 orders, 40 shipments\n")
