"""Two views: the first is plain Django, and the second also survives a crash of the leader."""

from http import HTTPStatus

from django.core.exceptions import BadRequest
from django.db.models import F
from django.http import HttpRequest, JsonResponse
from django.shortcuts import get_object_or_404
from django.views.decorators.http import require_http_methods

from dqlite.django.retry import run_atomic

from .models import Item, Order

MAX_COUNT = 1_000_000


class SoldOutError(Exception):
    """The stock is too small for an order."""


@require_http_methods(["GET", "PUT"])
def item(request: HttpRequest, name: str) -> JsonResponse:
    """Show an item. PUT first sets its stock."""
    if request.method == "PUT":
        Item.objects.update_or_create(name=name, defaults={"stock": _count(request, "stock")})

    found = get_object_or_404(Item, name=name)
    return JsonResponse({"stock": found.stock, "orders": found.order_set.count()})


@require_http_methods(["PUT"])
def order(request: HttpRequest, name: str, key: str) -> JsonResponse:
    """Place an order. The client chooses its key, so it can safely repeat the request."""
    quantity = _count(request, "quantity")
    try:
        # If the leader fails during the commit, the token tells whether the order was stored.
        run_atomic(_place_order, name, quantity, token=f"order {name} {key}", if_applied=None)
    except SoldOutError:
        return JsonResponse({"error": "sold out"}, status=HTTPStatus.CONFLICT)
    return JsonResponse({"order": key})


def _place_order(name: str, quantity: int) -> None:
    wanted = get_object_or_404(Item, name=name)
    available = Item.objects.filter(id=wanted.id, stock__gte=quantity)
    if not available.update(stock=F("stock") - quantity):
        raise SoldOutError
    Order.objects.create(item=wanted, quantity=quantity)


def _count(request: HttpRequest, parameter: str) -> int:
    problem = f"{parameter} must be a number from 1 to {MAX_COUNT}"
    try:
        count = int(request.GET.get(parameter, ""))
    except ValueError:
        raise BadRequest(problem) from None
    if not 1 <= count <= MAX_COUNT:
        raise BadRequest(problem)
    return count
