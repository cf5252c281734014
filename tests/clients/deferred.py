"""deferred.py blocking|asyncio: defers writes through node 1. Each line of the input says that the next act can begin."""

import asyncio
import inspect
import os
import sys

import httpx
from duet_client import BatchResult, Client, CompareFailed, Deferred, DuetError, aio, step, when

urls = os.environ["DUET_URLS"].split(",")
loop = asyncio.new_event_loop()
answered = []
loses_ticket = False


def on_response(response):
    global loses_ticket
    answered.append(response.request.url)
    if loses_ticket and response.status_code == 202:
        loses_ticket = False
        raise httpx.ReadError("the answer is lost")


async def on_async_response(response):
    on_response(response)


def done(result):
    return loop.run_until_complete(result) if inspect.isawaitable(result) else result


def fails(kind, call):
    try:
        done(call())
    except kind as error:
        return error
    raise AssertionError(f"no {kind.__name__}")


def sell(amount):
    return done(stock.run_or_defer([step.add("tea", -amount)], conditions=[when.at_least("tea", amount)]))


if sys.argv[1] == "asyncio":
    client = aio.Client(urls, timeout=30, event_hooks={"response": [on_async_response]})
else:
    client = Client(urls, timeout=30, event_hooks={"response": [on_response]})
stock = client.namespace("stock")

# With a quorum, the call is an ordinary transaction.
assert input() == "connected"
done(client.set_deferred("stock", True))
sold = sell(2)
assert isinstance(sold, BatchResult) and sold.held
assert not sell(9).held
assert fails(DuetError, lambda: stock.run_or_defer([step.delete_prefix("t")])).code == "unsupported"
print("ok", flush=True)

# Without a quorum, the write is deferred. If the ticket is lost, the same node repeats it.
assert input() == "cut off"
loses_ticket = True
sale = sell(4)
assert isinstance(sale, Deferred)
first, second = answered[-2:]
assert first.port == second.port and second.params["defer"] == "repeated", answered
note = done(stock.run_or_defer([step.put("note", "mine")]))
visit = done(stock.run_or_defer([step.add("visits")]))
fails(CompareFailed, lambda: sell(5))
assert done(stock.counter("tea", deferred=True)) == 4
assert done(stock.counter("tea", local=True)) == 8
assert done(stock.get("note", deferred=True)).text == "mine"
listed = done(stock.deferred_writes())
assert [write.ticket for write in listed.writes] == [sale.ticket, note.ticket, visit.ticket], listed
assert listed.silent == [2, 3] and listed.writes[0].reason is None, listed
assert listed.writes[0].steps == [{"add": {"key": "tea", "amount": -4}}], listed
print("ok", flush=True)

# The other nodes have left three of tea, and have written the note.
assert input() == "returned"
assert done(stock.deferred_write(visit.ticket)) is None and done(stock.counter("visits")) == 1
assert [write.reason for write in done(stock.deferred_writes(refused=True)).writes] == ["condition", "changed"]
fails(CompareFailed, lambda: stock.run_again(sale.ticket))
done(stock.dismiss_deferred(sale.ticket))
done(stock.run_again(note.ticket))
assert done(stock.get("note")).text == "mine"
assert done(stock.deferred_writes()).writes == []
assert sell(3).held
done(client.close())
print("ok", flush=True)
