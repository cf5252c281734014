"""A small shop: carts that merge, stock in transactions, and a rate limiter.

    DUET_URLS=http://127.0.0.1:7480 python3 shop.py

The namespace `carts` can have either mode. A checkout needs `stock` to be strong, and is refused otherwise.
Every change has an id and can be repeated, so the shop stays exact after an unknown outcome.
web_shop.py serves this shop over HTTP.
"""

import json
import os
import uuid
from collections import Counter

from duet_client import Client, DuetError, step, when


class TooFast(Exception):
    """The customer must wait until this time, in seconds since 1970."""


class Shop:
    """The shop as one visitor sees it. `session` is the text of `carts.session` after the visitor's last request."""

    def __init__(self, duet: Client, requests_per_second: int = 20, session: str | None = None) -> None:
        self.carts = duet.namespace("carts").new_session(session)
        self.stock = duet.namespace("stock")
        self.requests_per_second = requests_per_second

    def admit(self, customer: str) -> None:
        window = self.carts.add_in_window(f"rate/{customer}", 1)
        if window.count > self.requests_per_second:
            raise TooFast(window.ends)

    def pick(self, cart: str, line: str, item: str) -> None:
        """Puts an item into a cart. Each line is a field of a map, so the lines of two devices merge."""
        self.carts.set_field(f"cart/{cart}", line, item, ttl=7 * 86_400)

    def content(self, cart: str) -> Counter[str]:
        return Counter(line.text for line in self.carts.fields(f"cart/{cart}"))

    def check_out(self, cart: str) -> Counter[str] | None:
        """Turns a cart into an order, once. Returns its items, or `None` if the stock is too small."""
        items = self.content(cart)
        order = f"order/{cart}"
        done = self.stock.transaction(
            [when.absent(order), *(when.at_least("stock", count, field=item) for item, count in items.items())],
            [step.put(order, json.dumps(items)), *(step.add("stock", -count, field=item) for item, count in items.items())],
            otherwise=[step.get(order)],
        )
        if done.held:
            return items
        earlier = done.results[0].entry
        return Counter(earlier.json()) if earlier else None


def main() -> None:
    with Client(os.environ.get("DUET_URLS", "http://127.0.0.1:7480")) as duet:
        try:
            duet.create_namespace("carts", "eventual")
            duet.create_namespace("stock")
            duet.namespace("stock").add("stock", 5, field="coffee")
        except DuetError as error:
            if error.code != "namespace_exists":
                raise

        shop = Shop(duet)
        cart = uuid.uuid4().hex
        for device in ("phone", "laptop"):
            shop.admit("guest")
            shop.pick(cart, f"{device}/1", "coffee")
        order = shop.check_out(cart)
        print(f"ordered: {dict(order)}" if order else "sold out")


if __name__ == "__main__":
    main()
