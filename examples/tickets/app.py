"""Sells 100 numbered seats from several workers. No seat is sold twice, also if a worker is killed.

gunicorn --workers 4 app:application
curl -X PUT localhost:8000/orders/ada     # the same order again gets the same seat
curl localhost:8000/orders
"""

import json
import logging
from collections.abc import Callable, Iterable
from datetime import timedelta
from http import HTTPStatus
from typing import Any

import plimsoll

SEATS = 100
REQUESTS_A_MINUTE = 1000

logging.basicConfig()
# On a cluster: plimsoll.connect("a:7947,b:7947", secret_file="secret")
db = plimsoll.open_folder("data")
shop = db.store("tickets")


def book(order: str) -> int | None:
    """A killed worker answers nothing, so its client asks again. The name of the order makes that safe."""

    def add(orders: list[str]) -> list[str]:
        return orders if order in orders or len(orders) == SEATS else [*orders, order]

    orders: list[str] = shop.update("orders", add, default=[])
    return orders.index(order) + 1 if order in orders else None


def respond(method: str, path: str, client: str) -> tuple[HTTPStatus, object]:
    if shop.increment(f"requests:{client}", initial_ttl=timedelta(minutes=1)) > REQUESTS_A_MINUTE:
        return HTTPStatus.TOO_MANY_REQUESTS, "try again in a minute"
    match method, path.strip("/").split("/"):
        case "GET", ["orders"]:
            return HTTPStatus.OK, shop.get("orders", [])
        case "PUT", ["orders", order]:
            return (HTTPStatus.OK, seat) if (seat := book(order)) else (HTTPStatus.CONFLICT, "sold out")
    return HTTPStatus.NOT_FOUND, "use GET /orders or PUT /orders/NAME"


def application(request: dict[str, Any], start: Callable[[str, list[tuple[str, str]]], object]) -> Iterable[bytes]:
    try:
        status, body = respond(request["REQUEST_METHOD"], request["PATH_INFO"], request["REMOTE_ADDR"])
    except (plimsoll.Unavailable, plimsoll.Timeout):
        status, body = HTTPStatus.SERVICE_UNAVAILABLE, "try again"
    start(f"{status.value} {status.phrase}", [("Content-Type", "application/json")])
    return [json.dumps(body).encode() + b"\n"]
