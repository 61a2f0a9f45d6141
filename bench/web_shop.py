"""The workers of a web shop, which pause between requests. `bench/run.py` starts them.

A page has 20 reads. An order is a transaction with 3 reads, 3 inserts and 2 updates. Each worker
keeps its connection. One line of JSON gives the median time of a request, and the rate.
"""

from __future__ import annotations

import argparse
import io
import json
import random
import time
import uuid
from typing import Any

from drivers import Driver, django_model, is_file, set_up_django
from parts.shop_sql import CUSTOMERS, PRODUCTS
from workers import Request, measure

ORDERS = 2 * CUSTOMERS
PAUSE_S = 0.004
"""The threads of a lightly loaded machine sleep between requests, and so do its processors."""
PRODUCTS_ON_PAGE = 17
HOT_PRODUCTS = 5
PRICE = 100

urlpatterns: list[Any] = []


def draw(products: int, *, is_hot: bool = False) -> tuple[int, list[int]]:
    """A customer, and some products in the order in which a transaction may lock them."""
    offered = HOT_PRODUCTS if is_hot else PRODUCTS
    return random.randint(1, CUSTOMERS), sorted(random.sample(range(1, offered + 1), products))


def with_driver(given: argparse.Namespace) -> Request:
    driver = Driver(given.target, read_committed=given.read_committed)
    rows = driver.rows

    def page() -> None:
        customer, products = draw(PRODUCTS_ON_PAGE)
        assert rows("SELECT name, spent FROM customers WHERE id = ?", customer)
        sql = "SELECT id, address FROM orders WHERE customer = ? ORDER BY id DESC LIMIT 5"
        last_order = rows(sql, customer)[0][0]
        assert rows("SELECT product, amount FROM lines WHERE order_id = ?", last_order)
        for product in products:
            assert rows("SELECT name, stock FROM products WHERE id = ?", product)

    def order() -> None:
        customer, products = draw(2, is_hot=given.hot)
        with driver.transaction():
            assert rows("SELECT name, spent FROM customers WHERE id = ?", customer)
            for product in products:
                assert rows("SELECT name, stock FROM products WHERE id = ?", product)

            sql = "INSERT INTO orders (uuid, customer) VALUES (?, ?) RETURNING id"
            number = rows(sql, uuid.uuid4().hex, customer)[0][0]
            for product in products:
                rows("INSERT INTO lines (order_id, product) VALUES (?, ?)", number, product)
            rows("UPDATE products SET stock = stock - 1 WHERE id IN (?, ?)", *products)
            rows("UPDATE customers SET spent = spent + ? WHERE id = ?", PRICE, customer)

    return page if given.work == "page" else order


def with_django(given: argparse.Namespace) -> Request:
    set_up_django(
        given.target,
        read_committed=given.read_committed,
        atomic_requests=given.atomic,
        ROOT_URLCONF=__name__,
    )
    from django.core.handlers.wsgi import WSGIHandler
    from django.db import transaction
    from django.db.models import BigIntegerField, F, TextField
    from django.http import HttpResponse
    from django.urls import path

    customers = django_model("customers", name=TextField(), spent=BigIntegerField()).objects
    products = django_model("products", name=TextField(), stock=BigIntegerField()).objects
    orders = django_model("orders", uuid=TextField(), customer=BigIntegerField()).objects
    lines = django_model("lines", order_id=BigIntegerField(), product=BigIntegerField()).objects

    def page(_request: object) -> HttpResponse:
        customer, shown = draw(PRODUCTS_ON_PAGE)
        name = customers.get(id=customer).name
        last_orders = list(orders.filter(customer=customer).order_by("-id")[:5])
        assert lines.filter(order_id=last_orders[0].id)
        return HttpResponse([name, *(products.get(id=product).name for product in shown)])

    @transaction.atomic
    def order(_request: object) -> HttpResponse:
        customer, bought = draw(2, is_hot=given.hot)
        customers.get(id=customer)
        for product in bought:
            products.get(id=product)

        number = orders.create(uuid=uuid.uuid4().hex, customer=customer).id
        for product in bought:
            lines.create(order_id=number, product=product)
        products.filter(id__in=bought).update(stock=F("stock") - 1)
        customers.filter(id=customer).update(spent=F("spent") + PRICE)
        return HttpResponse(number)

    urlpatterns.extend([path("page", page), path("order", order)])
    application = WSGIHandler()

    def request() -> None:
        environ = {"REQUEST_METHOD": "GET", "PATH_INFO": f"/{given.work}"}
        response = application(environ | {"wsgi.input": io.BytesIO()}, lambda *_: None)
        response.close()
        assert response.status_code == 200

    return request


def after_crossing(request: Request, crossing_us: int) -> Request:
    def routed() -> None:
        time.sleep(crossing_us / 1e6)
        request()

    return routed if crossing_us else request


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("target", help="a URL of dqlite or PostgreSQL, or the path of a file")
    parser.add_argument("work", choices=["page", "order"])
    parser.add_argument("client", choices=["driver", "django"])
    parser.add_argument("--atomic", action="store_true", help="set ATOMIC_REQUESTS")
    parser.add_argument("--read-committed", action="store_true", help="use dqlite's row locks")
    parser.add_argument("--hot", action="store_true", help="all orders share five products")
    parser.add_argument("--crossing-us", type=int, default=0, help="a request's way here and back")
    parser.add_argument("--clients", type=int, default=1)
    parser.add_argument("--seconds", type=float, default=2.0)
    given = parser.parse_args()
    if is_file(given.target) and given.work != "page":
        parser.error("a file has no replicas, so its orders are not comparable")

    # Each worker would otherwise import Django itself. It connects only at the first request.
    django_request = with_django(given) if given.client == "django" else None

    def start(_number: int) -> Request:
        return after_crossing(django_request or with_driver(given), given.crossing_us)

    print(json.dumps(measure(start, given.clients, given.seconds, PAUSE_S)))


if __name__ == "__main__":
    main()
