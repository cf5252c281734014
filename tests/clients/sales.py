"""sales.py CERTIFICATE: a shop and a warehouse sell from one stock, while the test cuts their link.

Each line of the input is a command, which is answered when it is done. `audit` ends the run, and checks the books.
"""

import itertools
import os
import ssl
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from duet_client import Client, CompareFailed, Deferred, DuetError, OutcomeUnknown, step, when

STOCK = {"tea": 10**6, "cake": 10}
urls = os.environ["DUET_URLS"].split(",")
trust = ssl.create_default_context(cafile=sys.argv[1])


def connect(addresses, timeout):
    return Client(addresses, user="till", password="secret", verify=trust, timeout=timeout).namespace("stock")


tills = {"shop": connect(urls[:2], 4), "warehouse": connect(urls[2], 4)}
office = connect(urls[:2], 30)
numbers = itertools.count()
is_over = threading.Event()
sales = []


@dataclass
class Sale:
    marker: str
    """A counter to which the sale adds 1, so that a second booking would show."""
    site: str
    item: str
    answer: str = "failed"
    ticket: str | None = None


def sell(site, item):
    sale = Sale(f"sale/{next(numbers)}", site, item)
    try:
        result = tills[site].run_or_defer([step.add(item, -1), step.add(sale.marker)], conditions=[when.at_least(item, 1)])
        if isinstance(result, Deferred):
            sale.answer = "deferred"
            sale.ticket = result.ticket
        else:
            sale.answer = "booked" if result.held else "sold out"
    except CompareFailed:
        sale.answer = "sold out"
    except OutcomeUnknown:
        sale.answer = "unknown"
    except DuetError as error:
        assert error.is_passing, error
    sales.append(sale)
    return sale.answer


def sell_tea(site):
    while not is_over.wait(0.02):
        sell(site, "tea")


def until(what, is_true):
    deadline = time.monotonic() + 60
    while not is_true():
        assert time.monotonic() < deadline, f"this did not happen in time: {what}; {tally()}"
        assert not any(seller.done() and seller.result() for seller in sellers)
        time.sleep(0.02)


def tally():
    return Counter((sale.site, sale.answer) for sale in list(sales))


def await_sales(site, answer):
    goal = tally()[site, answer] + 20
    until(f"{site} {answer}", lambda: tally()[site, answer] >= goal)


def sell_cakes():
    """The shop sells seven of the ten cakes. The warehouse does not see that, and sells all ten."""
    for _ in range(7):
        until("the shop sells a cake", lambda: sell("shop", "cake") in ("booked", "sold out"))
    until("the warehouse has no cake left", lambda: sell("warehouse", "cake") == "sold out")
    assert tills["warehouse"].counter("cake", deferred=True) == 0


def bookings():
    return {entry.key.decode(): int(entry.value) for entry in office.elements(prefix="sale/")}


def arrivals():
    """Returns the number of deferred sales that the shop has seen."""
    booked = bookings()
    return sum(sale.marker in booked for sale in list(sales) if sale.ticket)


def is_cut_off():
    try:
        tills["warehouse"].counter("tea")
    except DuetError as error:
        assert error.is_passing, error
        return True
    return False


def has_settled():
    listed = office.deferred_writes()
    return not listed.silent and all(write.reason for write in listed.writes)


def audit():
    until("no sale waits", has_settled)
    # A sale with an unknown outcome may still run, so read until the books stand still.
    booked = None
    while booked != (booked := bookings()):
        left = {item: office.counter(item) for item in STOCK}
    refused = {write.steps[1]["add"]["key"]: write for write in office.deferred_writes(refused=True).writes}

    assert set(booked.values()) == {1}, "a sale was booked twice"
    for sale in sales:
        fate = (sale.marker in booked, sale.marker in refused)
        allowed = {
            "booked": [(True, False)],
            "deferred": [(True, False), (False, True)],
            "unknown": [(True, False), (False, True), (False, False)],
        }
        assert fate in allowed.get(sale.answer, [(False, False)]), (sale, fate)
        if write := refused.get(sale.marker):
            assert sale.item == "cake" and write.reason == "condition" and sale.ticket in (None, write.ticket), (sale, write)

    # The stock only falls, so it has never been below its last value.
    sold = Counter(sale.item for sale in sales if sale.marker in booked)
    assert left == {item: count - sold[item] for item, count in STOCK.items()}, (left, sold)
    assert left["cake"] == 0 and left["tea"] > 0 and len(refused) >= 7, (left, refused)
    print(tally(), file=sys.stderr)


for item, count in STOCK.items():
    office.set_counter(item, count)
with ThreadPoolExecutor() as pool:
    sellers = [pool.submit(sell_tea, site) for site in tills]
    arrived = 0
    try:
        for command in iter(input, "audit"):
            match command:
                case "cakes":
                    sell_cakes()
                case "remember":
                    arrived = arrivals()
                case "arrival":
                    until(command, lambda before=arrived: arrivals() > before)
                case "outage":
                    until(command, is_cut_off)
                case _:
                    await_sales(*command.split())
            print("ok", flush=True)
    finally:
        is_over.set()
    for seller in sellers:
        seller.result()
audit()
print("ok", flush=True)
