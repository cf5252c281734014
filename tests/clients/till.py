"""till.py CERTIFICATE: a till sells without a pause while the test drops its link. Each line of the input is a command."""

import os
import ssl
import sys
import threading
import time

from duet_client import Client, Deferred, DuetError, step, when

trust = ssl.create_default_context(cafile=sys.argv[1])
stock = Client(os.environ["DUET_URLS"].split(",")[2], user="till", password="secret", verify=trust).namespace("stock")
shown = stock.mirror("", deferred=True)
answers = []
slowest = 0.0
is_over = threading.Event()


def sell():
    global slowest
    while not is_over.is_set():
        number = len(answers)
        began = time.monotonic()
        try:
            sale = stock.run_or_defer(
                [step.add("cake", -1), step.add(f"order/{number}", 1)],
                conditions=[when.at_least("cake", 1)],
                otherwise=[step.add(f"oversold/{number}", 1)],
            )
        except DuetError as error:
            sale = error
        slowest = max(slowest, time.monotonic() - began)
        answers.append(sale)
        time.sleep(0.02)


def await_answer(is_deferred):
    known = len(answers)
    while not any(isinstance(sale, Deferred) == is_deferred for sale in answers[known:]):
        time.sleep(0.02)


def start_offline():
    with stock.mirror("cake") as copy:
        assert "cake" in copy and copy.age > 0
    known = len(answers)
    assert stock.count("o", deferred=True) >= known > stock.count("o", local=True)


def audit():
    is_over.set()
    seller.join()
    assert not [sale for sale in answers if isinstance(sale, DuetError)], [
        sale for sale in answers if isinstance(sale, DuetError)
    ]
    refused = []
    expected = {}
    for number, sale in enumerate(answers):
        if isinstance(sale, Deferred):
            fate = stock.fate(sale.ticket, wait=120)
            is_ordered = fate.state == "booked"
            assert is_ordered or (fate.write.otherwise_ran and "at_least" in fate.write.failed), fate
            refused += [] if is_ordered else [sale.ticket]
        else:
            is_ordered = sale.held
        expected[f"{'order' if is_ordered else 'oversold'}/{number}".encode()] = b"1"

    assert {entry.key: entry.value for entry in stock.scan(prefix="o")} == expected
    assert refused and [write.ticket for _, write in zip(refused, stock.refusals(), strict=False)] == refused
    while {key: entry.value for key, entry in shown.items() if key != b"cake"} != expected:
        assert shown.changed(timeout=60)
    print(f"{len(answers)} sales, {len(refused)} refused tickets, the slowest call took {slowest:.2f} s", file=sys.stderr)


seller = threading.Thread(target=sell, daemon=True)
seller.start()
COMMANDS = {"booked": lambda: await_answer(False), "ticket": lambda: await_answer(True), "offline": start_offline, "audit": audit}
for line in sys.stdin:
    COMMANDS[line.strip()]()
    print("ok", flush=True)
