"""scenarios.py blocking|asyncio: answers the commands of scenarios.txt, one on each line."""

import asyncio
import inspect
import os
import re
import sys
import time
from urllib.parse import unquote_to_bytes

import httpx
from duet_client import Client, DuetError, Entry, aio, step, when

BLOCKS = sys.argv[1] == "blocking"
URLS, USER = os.environ["DUET_URLS"], {"user": "ops", "password": "secret", "timeout": 60}


async def call(method, *args, **options):
    result = await asyncio.to_thread(method, *args, **options) if BLOCKS else method(*args, **options)
    if inspect.isasyncgen(result):
        return [item async for item in result]
    return await result if inspect.isawaitable(result) else list(result) if inspect.isgenerator(result) else result


def shown(result):
    match result:
        case bytes():
            return re.sub(rb"[^\w./-]", lambda byte: b"%%%02x" % byte[0][0], result).decode()
        case Entry():
            return f"{shown(result.name or result.key)}={shown(result.value)}"
        case list():
            return " ".join(map(shown, result))
    return str(result).lower()


class Commands:
    def __init__(self):
        self.loss = self.watch = None
        hook = self.lose if BLOCKS else lambda response: asyncio.to_thread(self.lose, response)
        self.duet = (Client if BLOCKS else aio.Client)(URLS, event_hooks={"response": [hook]}, **USER)

    def lose(self, response):
        if self.loss is not None and response.is_success:
            for mode in self.loss:
                Client(URLS, **USER).switch(self.name, mode.decode())
            self.loss = None
            raise httpx.ReadError("the answer is lost")

    async def run(self, command, *args):
        ns = getattr(self, "namespace", None)
        match command, *args:
            case "use", name, mode:
                if self.watch:
                    await call(self.watch.close)
                self.name, self.namespace = name.decode(), self.duet.namespace(name.decode())
                await call(self.duet.create_namespace, self.name, mode.decode())
            case "switch", mode:
                assert (await call(self.duet.switch, self.name, mode.decode()))["mode"] == mode.decode()
            case "lose_answer", *modes:
                self.loss = modes
            case (("put" | "delete" | "set_field"), *_):
                await call(getattr(ns, command), *args)
            case (("get" | "field"), *_):
                self.read = await call(getattr(ns, command), *args)
                return self.read and self.read.value
            case "put_for", key, value, ms:
                await call(ns.put, key, value, ttl=int(ms) / 1000)
            case "create", key, value:
                await call(ns.put, key, value, if_absent=True)
            case "replace", key, value:
                await call(ns.put, key, value, if_version=self.read.version)
            case "expire", key, ms:
                return await call(ns.expire, key, None if ms == b"never" else int(ms) / 1000)
            case "scan", prefix:
                return await call(ns.scan, prefix=prefix, page=2)
            case (("add" | "add_to_field"), key, *field, amount):
                return await call(ns.add, key, int(amount), field=field[0] if field else None)
            case "add_once", key, id, amount:
                return await call(ns.add, key, int(amount), id=id)
            case "is_current", level:
                tuned = ns.tuned(freshness=30 if level == b"30s" else level.decode())
                await call(tuned.get, "none")
                return tuned.age == 0
            case "get_quorum", key:
                return (await call(ns.tuned(freshness="quorum").get, key)).value
            case "put_copies", key, value, copies:
                await call(ns.tuned(copies=int(copies)).put, key, value)
            case ["follow_conflicts"]:
                self.conflicts = ns.follow_conflicts()
            case ["next_conflict"]:
                return (await call(next if BLOCKS else anext, self.conflicts)).key
            case ["losers"]:
                return [conflict.loser.entry.value for conflict in await call(ns.conflicts)]
            case (("put_back" | "dismiss"), key):
                await call(getattr(ns, command), (await call(ns.conflicts, key=key))[0])
            case "set_counter", key, number:
                await call(ns.set_counter, key, int(number))
            case "add_at_once", key, times:
                await asyncio.gather(*(call(ns.add, key) for _ in range(int(times))))
            case "window", key:
                window = await call(ns.add_in_window, key, 3600)
                assert 3000 < window.ends - time.time() < 4000
                return window.count
            case "sell", key, amount:
                sold = await call(
                    ns.transaction, [when.at_least(key, int(amount))], [step.add(key, -int(amount))], [step.get_counter(key)]
                )
                return [sold.held, sold.results[0].entry.value]
            case ["mark"]:
                self.revision = await call(ns.revision)
            case "get_marked", key:
                return (await call(ns.get, key, revision=self.revision)).value
            case ["lease"]:
                self.lease = await call(ns.lease, 4)
            case "put_leased", key, value:
                await call(ns.put, key, value, lease=self.lease)
            case ["revoke"]:
                await call(self.lease.revoke)
            case "try_lock", name, value:
                self.lock = await call(ns.lock, name, value=value, wait=0)
                return True
            case "queue", name, value:
                self.queued = asyncio.create_task(call(ns.lock, name, value=value))
            case ["granted"]:
                earlier, self.lock = self.lock, await self.queued
                assert self.lock.token > earlier.token and earlier.lease.lost and not self.lock.lease.lost
            case ["unlock"]:
                await call(self.lock.release)
            case "holder", name:
                return (holder := await call(ns.lock_holder, name)) and holder.value
            case "watch", prefix:
                self.watch = await call(ns.watch, prefix=prefix, present=True)
            case ["next"]:
                event = await call(next if BLOCKS else anext, self.watch)
                return [event.kind, event.entry] if event.entry else event.kind
            case _:
                return await call(getattr(ns, command), *args)
        return "ok"


async def main():
    commands = Commands()
    while words := (await asyncio.to_thread(sys.stdin.readline)).split():
        try:
            print(shown(await commands.run(words[0], *map(unquote_to_bytes, words[1:]))), flush=True)
        except DuetError as error:
            print("false" if error.code == "locked" else f"error {error.code}", flush=True)


asyncio.run(main())
