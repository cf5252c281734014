"""ledger.py CERTIFICATE: customers use the example shop while the test causes faults. Then the books must be exact.

Each line of the input is a command: `orders N`, `merges N` or `refusals N` waits for so many more, and `audit` ends the run.
"""

import itertools
import json
import os
import random
import ssl
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from duet_client import Client, DuetError, OutcomeUnknown
from shop import Shop, TooFast

STOCK = Counter(tea=10**6, coffee=10**6, cake=25)
urls, trust = os.environ["DUET_URLS"].split(","), ssl.create_default_context(cafile=sys.argv[1])
# A device with one address stays on its side of a partition.
devices = [Client(url, user="shop", password="secret", verify=trust, timeout=3) for url in urls]
till = Client(urls, user="shop", password="secret", verify=trust, timeout=6)
numbers, is_over = itertools.count(), threading.Event()
carts, unfinished, events = {}, [], {name: [] for name in ("orders", "merges", "refusals", "visits", "unknown visits")}


def shop_of(client, session=""):
    shop = Shop(client, requests_per_second=3)
    shop.carts = shop.carts.resume(session)
    return shop


class Cart:
    def __init__(self):
        self.id, self.sessions, self.order = str(next(numbers)), {}, None
        self.lines = {str(device): random.choice([*STOCK]) for device in random.sample(range(3), 2)}
        carts[self.id] = self

    def finish(self):
        """Continues where an error has stopped it."""
        for line in self.lines.keys() - self.sessions.keys():
            shop = shop_of(devices[int(line)])
            shop.pick(self.id, line, self.lines[line])
            self.sessions[line] = shop.carts.session
        self.order = shop_of(till, ",".join(self.sessions.values())).check_out(self.id)
        events["orders"].append(self)


def customer():
    while not is_over.is_set():
        cart = Cart()
        try:
            cart.finish()
        except DuetError as error:
            assert error.is_passing or error.code == "unsupported", error
            unfinished.append(cart)
            events["merges" if error.code == "token_not_covered" else "refusals"].append(cart)
        try:
            # Unlike the shop's own changes, an addition relies on the package's retries.
            events["visits"].append(till.namespace("stock").add("visits"))
        except OutcomeUnknown:
            events["unknown visits"].append(cart)
        except DuetError as error:
            assert error.is_passing, error


def audit():
    for cart in unfinished:
        cart.finish()
    stock = till.namespace("stock")
    booked = {entry.key.decode().removeprefix("order/"): json.loads(entry.value) for entry in stock.scan(prefix="order/")}
    assert booked == {cart.id: cart.order for cart in carts.values() if cart.order}
    left = {field.name.decode(): int(field.value) for field in stock.fields("stock")}
    assert min(left.values()) >= 0 and sum(map(Counter, booked.values()), Counter(left)) == STOCK, left
    for cart in carts.values():
        wanted = Counter(cart.lines.values())
        assert cart.order == wanted if cart.order else wanted["cake"] > left["cake"], vars(cart)
    assert 0 <= stock.counter("visits") - len(events["visits"]) <= len(events["unknown visits"])
    print({name: len(list) for name, list in events.items()}, file=sys.stderr)


def check_rate_limiter():
    shop, name = shop_of(till), f"hasty-{next(numbers)}"
    for requests in range(1, 1000):
        try:
            shop.admit(name)
        except TooFast:
            assert requests > shop.requests_per_second
            return
        except DuetError as error:
            assert error.is_passing, error
    raise AssertionError("the rate is not limited")


for item, count in STOCK.items():
    till.namespace("stock").add("stock", count, field=item)
with ThreadPoolExecutor(100) as pool:
    customers = [pool.submit(customer) for _ in range(int(os.environ.get("DUET_CUSTOMERS", 6)))]
    try:
        for name, count in map(str.split, iter(input, "audit")):
            goal, deadline = len(events[name]) + int(count), time.monotonic() + 120
            while len(events[name]) < goal:
                assert time.monotonic() < deadline and not any(one.done() and one.result() for one in customers), name
                time.sleep(0.02)
            if name == "orders":
                check_rate_limiter()
            print("ok", flush=True)
    finally:
        is_over.set()
    for one in customers:
        one.result()
audit()
print("ok", flush=True)
