"""scenarios.py blocking|asyncio: answers the commands of scenarios.txt, one on each line."""

import asyncio
import inspect
import json
import os
import re
import ssl
import sys
import time
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from typing import Any
from urllib.parse import unquote_to_bytes

from duet_client import DELETE, Client, DuetError, Entry, aio, step, when

BLOCKS = sys.argv[1] == "blocking"
LEASE_TTL = 5
LOCK_TTL = 600
"""So long that no lock is renewed or expires during a scenario."""


def connect() -> Client | aio.Client:
    trust = ssl.create_default_context(cafile=os.environ["API_CERT"])
    client = Client if BLOCKS else aio.Client
    return client(os.environ["DUET_URLS"], user="ops", password="secret", timeout=45, verify=trust)


async def call(method: Callable[..., Any], *args: object, **options: object) -> Any:
    """Calls a method of either client."""
    result = await asyncio.to_thread(method, *args, **options) if BLOCKS else method(*args, **options)
    return await result if inspect.isawaitable(result) else result


async def listed(items: Any) -> list[Any]:
    return [item async for item in items] if isinstance(items, AsyncIterator) else list(items)


def value_of(entry: Entry | None) -> bytes | None:
    return None if entry is None else entry.value


def list_options(words: list[bytes]) -> dict[str, object]:
    options: dict[str, object] = {}
    for word in words:
        name, _, value = word.decode().partition("=")
        options[name] = int(value) if name == "limit" else value or True
    return options


def shown(result: object) -> str:
    match result:
        case bytes():
            return re.sub(rb"[^\w./-]", lambda byte: b"%%%02x" % byte[0][0], result).decode()
        case Entry(type="folder"):
            return shown(result.key)
        case Entry():
            return f"{shown(result.name or result.key)}={shown(result.value)}"
        case list():
            return " ".join(map(shown, result)) or "empty"
    return str(result).lower()


class Commands:
    def __init__(self) -> None:
        self.client = connect()
        self.namespace = self.client.namespace("none")
        self.cleanups: list[Callable[[], object]] = []

    async def run(self, command: str, *args: bytes) -> object:
        ns = self.namespace
        match command, *args:
            # Namespaces and sessions.
            case "create_namespace", name, mode:
                await call(self.client.create_namespace, name.decode(), mode.decode(), members=[1, 2, 3])
            case "use", name:
                self.name = name.decode()
                self.namespace = self.client.namespace(self.name)
            case ["close"]:
                while self.cleanups:
                    with suppress(DuetError):
                        await call(self.cleanups.pop())
            case "switch", mode:
                assert (await call(self.client.switch, self.name, mode.decode()))["mode"] == mode.decode()
            case ["patient"]:
                self.namespace = self.client.namespace(self.name)
            case ["impatient"]:
                self.namespace = self.client.namespace(self.name).tuned(timeout=3)
            case ["new_session"]:
                self.namespace = ns.new_session()
            case ["save_session"]:
                self.session = ns.session
            case ["resume_session"]:
                self.namespace = ns.new_session(self.session)

            # Reads of plain keys.
            case "get", key:
                self.read = await call(ns.get, key)
                return value_of(self.read)
            case ["mark"]:
                self.revision = await call(ns.revision)
            case "get_marked", key:
                return value_of(await call(ns.get, key, revision=self.revision))
            case "get_fresh", key, level:
                return value_of(await call(ns.tuned(freshness=level.decode()).get, key))
            case "is_current", level:
                tuned = ns.tuned(freshness=30 if level == b"30s" else level.decode())
                await call(tuned.get, "none")
                return tuned.age == 0
            case "get_json", key:
                value = await call(ns.get_json, key)
                return None if value is None else json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode()
            case (("scan" | "folder"), prefix, *words):
                options = {"typed": False, "folders": command == "folder", **list_options(words)}
                return await listed(ns.scan(prefix=prefix, page_size=2, **options))
            case "count", prefix:
                return await call(ns.count, prefix=prefix, typed=False)
            case "history", key:
                return await listed(ns.history(key))

            # Writes of plain keys.
            case (("put" | "delete"), *_):
                await call(getattr(ns, command), *args)
            case "put_for", key, value, ms:
                await call(ns.put, key, value, ttl=int(ms) / 1000)
            case "put_copies", key, value, copies:
                await call(ns.tuned(copies=int(copies)).put, key, value)
            case "put_json", key, text:
                await call(ns.put_json, key, json.loads(text))
            case "put_both", key, other, value:
                await call(ns.batch, [step.put(key, value), step.put(other, value)])
            case "get_and_put", key, other, value:
                await call(ns.batch, [step.get(key), step.put(other, value)])
            case "create", key, value:
                await call(ns.put, key, value, if_absent=True)
            case "replace", key, value:
                await call(ns.put, key, value, if_version=self.read.version)
            case "append", key, suffix:
                return await call(ns.update, key, lambda entry: (value_of(entry) or b"") + suffix)
            case "increment_at_once", key, times:
                await asyncio.gather(*(call(ns.update_json, key, lambda old: (old or 0) + 1) for _ in range(int(times))))
            case "update_to_none", key:
                await call(ns.update, key, lambda _: DELETE)
            case "expire", key, ms:
                return await call(ns.expire, key, None if ms == b"never" else int(ms) / 1000)
            case "delete_prefix", prefix:
                await call(ns.batch, [step.delete_prefix(prefix)])

            # Counters, sets and maps.
            case "add", key, amount:
                return await call(ns.add, key, int(amount))
            case "add_to_field", key, field, amount:
                return await call(ns.add, key, int(amount), field=field)
            case "add_once", key, id, amount:
                return await call(ns.add, key, int(amount), id=id)
            case "add_at_once", key, times:
                await asyncio.gather(*(call(ns.add, key) for _ in range(int(times))))
            case "set_counter", key, number:
                await call(ns.set_counter, key, int(number))
            case "window", key:
                window = await call(ns.add_in_window, key, 3600)
                assert 3000 < window.ends - time.time() < 4000
                return window.count
            case "sell", key, amount:
                sale = await self.sell(key, int(amount))
                return [sale.held, sale.results[0].entry.value]
            case "sell_all", key:
                while (await self.sell(key, 1)).held:
                    pass
            case "set_field", key, field, value:
                await call(ns.set_field, key, field, value)
            case "field", key, field:
                return value_of(await call(ns.field, key, field))
            case (("members" | "fields"), key):
                return await listed(getattr(ns, command)(key))

            # Leases and locks.
            case ["lease"]:
                self.lease = await call(ns.lease, LEASE_TTL)
                self.cleanups.append(self.lease.revoke)
            case "put_leased", key, value:
                await call(ns.put, key, value, lease=self.lease)
            case ["is_lease_lost"]:
                return self.lease.lost
            case ["revoke"]:
                await call(self.lease.revoke)
            case "try_lock", name, value:
                self.hold(await call(ns.lock, name, value=value, ttl=LOCK_TTL, wait=0))
                return True
            case "lock_briefly", name, value:
                self.hold(await call(ns.lock, name, value=value, ttl=LEASE_TTL))
            case "queue", name, value:
                self.queued = asyncio.create_task(call(ns.lock, name, value=value, ttl=LOCK_TTL))
            case ["granted"]:
                earlier = self.lock
                self.hold(await self.queued)
                assert self.lock.token > earlier.token and earlier.lease.lost and not self.lock.lease.lost
            case ["is_lock_lost"]:
                return self.lock.lost
            case ["await_lock_lost"]:
                await call(self.lock.wait_lost, LOCK_TTL)
                assert self.lock.lease.lost
            case "put_if_held", key, value:
                return (await call(ns.transaction, [when.holds(self.lock)], [step.put(key, value)])).held
            case ["unlock"]:
                await call(self.lock.release)
            case "holder", name:
                return value_of(await call(ns.lock_holder, name))

            # Watches and conflicts.
            case "watch", prefix:
                self.watch = await call(ns.watch, prefix=prefix, present=True)
                self.cleanups.append(self.watch.close)
            case ["next"]:
                event = await call(next if BLOCKS else anext, self.watch)
                return [event.kind, event.entry] if event.entry else event.kind
            case "mirror", prefix:
                self.mirror = await call(ns.mirror, prefix)
                self.cleanups.append(self.mirror.close)
            case "mirrored", *keys:
                return [value_of(self.mirror.get(key)) for key in keys]
            case ["follow_conflicts"]:
                self.conflicts = ns.follow_conflicts()
            case ["next_conflict"]:
                return (await call(next if BLOCKS else anext, self.conflicts)).key
            case ["losers"]:
                return [conflict.loser.entry.value for conflict in await call(ns.conflicts)]
            case (("put_back" | "dismiss"), key):
                await call(getattr(ns, command), (await call(ns.conflicts, key=key))[0])

            case _:
                return await call(getattr(ns, command), *args)
        return "ok"

    async def sell(self, key: bytes, amount: int) -> Any:
        """Moves an amount from a counter to the counter `sold`, if there is enough."""
        steps = [step.add(key, -amount), step.add("sold", amount)]
        return await call(self.namespace.transaction, [when.at_least(key, amount)], steps, [step.get_counter(key)])

    def hold(self, lock: Any) -> None:
        self.lock = lock
        self.cleanups.append(lock.release)


async def main() -> None:
    commands = Commands()
    while words := (await asyncio.to_thread(sys.stdin.readline)).split():
        try:
            answer = shown(await commands.run(words[0], *map(unquote_to_bytes, words[1:])))
        except DuetError as error:
            answer = "false" if error.code == "locked" else f"error {error.code}: {str(error)!r}"
        print(answer, flush=True)


asyncio.run(main())
