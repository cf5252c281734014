"""The shop as a web application. Run shop.py once, which creates the namespaces. Then:

    DUET_URLS=http://127.0.0.1:7480 gunicorn --preload --workers 2 --threads 16 web_shop:application

    PUT  /carts/CART/LINE/ITEM    puts an item into a cart
    GET  /carts/CART              shows the cart
    POST /orders/CART             turns the cart into an order, once
    GET  /banner                  shows the key settings/banner of the namespace carts

After the status 503, a visitor can repeat any request. Carts and the banner also work while the stock has no quorum.
"""

import json
import os
from http import HTTPStatus
from http.cookies import SimpleCookie
from wsgiref.types import StartResponse, WSGIEnvironment

from duet_client import Client, DuetError, InvalidArgument
from shop import Shop, TooFast

TIMEOUT = 3

# With --preload, these two are created once, before gunicorn forks its workers.
duet = Client(
    os.environ.get("DUET_URLS", "http://127.0.0.1:7480"),
    user=os.environ.get("SHOP_USER"),
    password=os.environ.get("SHOP_PASSWORD"),
    timeout=TIMEOUT,
)
settings = duet.namespace("carts").tuned(timeout=30).mirror("settings/")


def application(environ: WSGIEnvironment, start_response: StartResponse) -> list[bytes]:
    shop = shop_of_visitor(SimpleCookie(environ.get("HTTP_COOKIE", "")))
    try:
        status, document = handle(shop, environ["REQUEST_METHOD"], environ["PATH_INFO"])
    except TooFast as refusal:
        status = HTTPStatus.TOO_MANY_REQUESTS
        document = {"wait_until": refusal.args[0]}
    except DuetError as error:
        status = HTTPStatus.SERVICE_UNAVAILABLE if error.is_passing else HTTPStatus.INTERNAL_SERVER_ERROR
        document = {"error": error.code}

    # The cookie also matters after an error: it lets the visitor's next write win over one that may still run.
    cookie = SimpleCookie({"carts": shop.carts.session})["carts"].OutputString()
    headers = [("Content-Type", "application/json"), ("Set-Cookie", f"{cookie}; Path=/; HttpOnly; SameSite=Lax")]
    start_response(f"{status.value} {status.phrase}", headers)
    return [json.dumps(document).encode()]


def shop_of_visitor(cookies: SimpleCookie) -> Shop:
    """Continues the visitor's session, so that every worker shows the visitor's own changes."""
    try:
        return Shop(duet, session=cookies["carts"].value)
    except KeyError, InvalidArgument:
        return Shop(duet)


def handle(shop: Shop, method: str, path: str) -> tuple[HTTPStatus, object]:
    match method, *path.strip("/").split("/"):
        case "PUT", "carts", cart, line, item:
            shop.admit(cart)
            shop.pick(cart, line, item)
            return HTTPStatus.OK, item
        case "GET", "carts", cart:
            return HTTPStatus.OK, shop.content(cart)
        case "POST", "orders", cart:
            order = shop.check_out(cart)
            return (HTTPStatus.CONFLICT, "sold out") if order is None else (HTTPStatus.OK, order)
        case "GET", "banner":
            banner = settings.get("settings/banner")
            return HTTPStatus.OK, banner.text if banner else ""
    return HTTPStatus.NOT_FOUND, "no such page"
