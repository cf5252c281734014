"""visitors.py URL WORKERS: visitors use the web shop while the test causes faults. Then the ledger must be exact.

Each line of the input calls a method of `Commands`. DUET_URLS names the nodes, for the shop's owner.
"""

import itertools
import os
import statistics
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus

import httpx
from duet_client import Client

STOCK = Counter(tea=10**6, coffee=10**6, cake=5)
VISITORS = 8
PATIENCE = 120

owner = Client(os.environ["DUET_URLS"], user="ops", password="secret", timeout=PATIENCE)
cart_numbers = itertools.count()
is_closing = threading.Event()
is_aborted = threading.Event()
orders = {}
sold_out = []
failures = []
excesses = []


def browser():
    return httpx.Client(base_url=sys.argv[1], timeout=PATIENCE, trust_env=False)


def ask(visitor, method, path):
    """Repeats a request until its outcome is certain."""
    deadline = time.monotonic() + PATIENCE
    while True:
        response = visitor.request(method, path)
        assert response.status_code in (200, 409, 429, 503), (path, response, response.text)
        excesses.append(float(response.headers["longest-call"]) - float(response.headers["timeout"]))
        if response.status_code in (HTTPStatus.OK, HTTPStatus.CONFLICT):
            return response

        failures.append(response.json().get("error", "too_fast"))
        assert time.monotonic() < deadline and not is_aborted.wait(0.1), (path, response.text)


def buy(visitor):
    cart = next(cart_numbers)
    items = ["tea", list(STOCK)[cart % len(STOCK)]]
    visitor.cookies.clear()

    # The visitor changes the first line. An abandoned write must not bring the mistake back.
    for line, item in [(0, "mistake"), *enumerate(items)]:
        ask(visitor, "PUT", f"/carts/{cart}/{line}/{item}")
    assert ask(visitor, "GET", f"/carts/{cart}").json() == Counter(items), cart

    order = ask(visitor, "POST", f"/orders/{cart}")
    if order.is_success:
        assert order.json() == Counter(items), cart
        orders[cart] = Counter(items)
    else:
        sold_out.append(items)


def keep_buying():
    with browser() as visitor:
        while not is_closing.wait(0.5):
            buy(visitor)


class Commands:
    def __init__(self, pool):
        self.pool = pool
        self.visitors = []
        self.reader = browser()

    def open(self):
        self.visitors = [self.pool.submit(keep_buying) for _ in range(VISITORS)]

    def until(self, condition):
        deadline = time.monotonic() + PATIENCE
        while not condition():
            assert time.monotonic() < deadline, Counter(failures)
            for visitor in self.visitors:
                if visitor.done():
                    visitor.result()
            time.sleep(0.02)

    def more(self, name, count):
        """Waits for so many more orders or failed requests."""
        events = {"orders": orders, "failures": failures}[name]
        goal = len(events) + int(count)
        self.until(lambda: len(events) >= goal)

    def banner(self, text):
        """Changes the banner, and waits until the mirror of each worker has it."""

        def all_show_it():
            response = ask(self.reader, "GET", "/banner")
            if response.json() == text:
                workers.add(response.headers["worker"])
            return len(workers) == int(sys.argv[2])

        workers = set()
        owner.namespace("carts").put("settings/banner", text)
        self.until(all_show_it)

    def refused(self):
        """Checks that a new visitor can fill a cart, but cannot order it."""
        self.reader.cookies.clear()
        ask(self.reader, "PUT", "/carts/refused/0/mistake")
        assert self.reader.post("/orders/refused").status_code == HTTPStatus.SERVICE_UNAVAILABLE

    def latency(self):
        """Reads a cart for new visitors. Returns the times of the shop's calls."""
        times = []
        for _ in range(100):
            self.reader.cookies.clear()
            response = self.reader.get("/carts/display")
            assert response.json() == {"tea": 1}, response.text
            times.append(float(response.headers["longest-call"]) * 1000)
            time.sleep(0.005)
        return f"median {statistics.median(times):.1f} ms, 95th percentile {statistics.quantiles(times, n=20)[-1]:.1f} ms"

    def audit(self):
        is_closing.set()
        for visitor in self.visitors:
            visitor.result()

        stock = owner.namespace("stock")
        booked = {int(entry.key.removeprefix(b"order/")): entry.json() for entry in stock.scan(prefix="order/")}
        assert booked == orders

        left = Counter({field.name.decode(): int(field.value) for field in stock.fields("stock")})
        assert min(left.values()) >= 0 and sum(orders.values(), left) == STOCK, left
        assert all("cake" in items and left["cake"] == 0 for items in sold_out), sold_out

        carts = owner.namespace("carts").tuned(freshness="quorum")
        for cart, items in orders.items():
            assert Counter(line.text for line in carts.fields(f"cart/{cart}")) == items, cart
        return f"{len(orders)} orders, {len(sold_out)} sold out, repeated requests: {dict(Counter(failures))}"

    def excess(self):
        return f"{max(excesses):+.3f} s in {len(excesses)} requests"


def main():
    for item, count in STOCK.items():
        owner.namespace("stock").add("stock", count, field=item)
    owner.namespace("carts").tuned(copies=3).set_field("cart/display", "0", "tea")

    with ThreadPoolExecutor(VISITORS) as pool:
        commands = Commands(pool)
        try:
            for name, *arguments in map(str.split, sys.stdin):
                print(getattr(commands, name)(*arguments) or "ok", flush=True)
        finally:
            is_closing.set()
            is_aborted.set()


main()
