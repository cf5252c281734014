"""A program for the Python package of the release caec20c. It must run until the next release replaces it.

DUET_URLS names three nodes. The namespace `past` has a history. In `contested`, the keys a to d each have a conflict.
"""

import asyncio
import os
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from duet_client import (
    DELETE,
    BatchResult,
    Client,
    CompareFailed,
    Conflict,
    ConflictWrite,
    Data,
    Deferred,
    DuetError,
    Entry,
    Event,
    Freshness,
    Holder,
    Lease,
    Lock,
    Mode,
    Namespace,
    NamespaceInfo,
    OutcomeUnknown,
    StepResult,
    Watch,
    Window,
    aio,
    step,
    when,
)

URLS = os.environ["DUET_URLS"]
HOUR = 3600


@contextmanager
def refused(code: str, error_type: type[DuetError] = DuetError) -> Iterator[None]:
    try:
        yield
    except error_type as error:
        assert error.code == code, error.code
        assert error.kind == "caller"
        assert not error.is_passing
    else:
        raise AssertionError(f"expected the error {code}")


def found(entry: Entry | None) -> Entry:
    assert isinstance(entry, Entry)
    return entry


def keys(entries: Iterable[Entry]) -> list[bytes]:
    return [entry.key for entry in entries]


def is_in_an_hour(moment: float | None) -> bool:
    return moment is not None and abs(moment - time.time() - HOUR) < HOUR / 2


def cluster(client: Client) -> None:
    assert len(client.status()["nodes"]) == 3

    login = client.request(method="POST", path="/v1/login", body={"user": "ops", "password": "secret"}, query={})
    other = Client(URLS.split(","), token=login["token"], timeout=60)
    assert "past" in [info["name"] for info in other.namespaces()]
    other.close()

    mode: Mode = "eventual"
    info: NamespaceInfo = client.create_namespace(name="carts", mode=mode, members=[1, 2, 3], copies=2)
    assert info["mode"] == mode
    assert info["members"] == [1, 2, 3]
    assert info["copies"] == 2
    assert info["leader"] is None
    assert client.create_namespace("orders")["mode"] == "strong"

    brief = client.create_namespace("brief", replicas=1)
    assert len(brief["members"]) == 1
    assert client.plan_switch(name="brief", to="eventual", without=[])["to"] == "eventual"
    switched = client.switch(name="brief", to="eventual", without=[], wait=True)
    assert switched["epoch"] > brief["epoch"]
    assert switched["phase"] != "switching"
    with refused("invalid_request"):
        client.abort_switch(name="brief")
    client.delete_namespace(name="brief")
    assert "brief" not in [info["name"] for info in client.namespaces()]


def values(shop: Namespace) -> None:
    binary: Data = b"\xff\x00"
    shop.put(binary, binary)
    assert found(shop.get(binary)).value == binary
    shop.delete(binary)
    assert shop.get(binary) is None

    version = shop.put(key="tea/1", value="green", ttl=HOUR)
    entry = found(shop.get(key="tea/1"))
    assert entry.text == "green"
    assert entry.version == version
    assert is_in_an_hour(entry.expires)
    assert shop.expire(key="tea/1", ttl=None)
    assert found(shop.get("tea/1")).expires is None

    shop.put("tea/2", "black")
    assert keys(shop.scan(prefix="tea/", page=1)) == [b"tea/1", b"tea/2"]
    assert [entry.value for entry in shop.scan(start="tea/1", end="tea/2", keys_only=True)] == [b""]

    assert found(shop.resume(session=shop.session).get("tea/2")).text == "black"
    choices: list[Freshness] = ["default", "quorum", "if-possible", 30]
    for freshness in choices:
        tuned = shop.tuned(freshness=freshness, copies=3)
        tuned.put("tea/2", "black")
        assert found(tuned.get("tea/2")).text == "black"
        assert tuned.age >= 0


def counters_sets_and_maps(shop: Namespace) -> None:
    shop.set_counter(key="sold", number=10, ttl=HOUR)
    assert shop.add(key="sold", amount=5, id="order-7") == 15
    assert shop.add("sold", 5, id="order-7") == 15
    assert shop.add("sold", ttl=HOUR) == 16
    assert shop.counter(key="sold") == 16
    window: Window = shop.add_in_window(key="logins", window=HOUR, amount=2)
    assert window.count == 2
    assert is_in_an_hour(window.ends)

    assert shop.add_member(key="tags", member="red", ttl=HOUR)
    assert shop.add_member("tags", "blue")
    assert shop.remove_member(key="tags", member="blue")
    assert shop.has_member(key="tags", member="red")
    assert list(shop.members(key="tags")) == [b"red"]
    assert shop.count_members(key="tags") == 1

    shop.set_field(key="cart", field="note", value="gift", ttl=HOUR)
    assert shop.add("cart", 2, field="tea") == 2
    assert found(shop.field(key="cart", field="note")).text == "gift"
    assert [field.name for field in shop.fields(key="cart")] == [b"note", b"tea"]
    assert shop.remove_field(key="cart", field="note")
    assert shop.count_fields(key="cart") == 1

    assert [element.type for element in shop.elements(key="cart")] == ["map"]
    assert keys(shop.elements(prefix="ta", keys_only=True, page=1)) == [b"tags"]
    assert keys(shop.elements(start="s", end="t")) == [b"sold"]


def conditions(orders: Namespace) -> None:
    first = orders.put("order", "new", if_absent=True, ttl=HOUR)
    with refused("compare_failed", CompareFailed):
        orders.put("order", "again", if_absent=True)
    second = orders.put("order", "paid", if_version=first, ttl="keep")
    assert is_in_an_hour(found(orders.get("order")).expires)
    with refused("compare_failed", CompareFailed):
        orders.delete(key="order", if_version=first)
    assert issubclass(OutcomeUnknown, DuetError)

    all_true: list[when.Condition] = [
        when.exists(key="order"),
        when.absent(key="nothing"),
        when.version(key="order", expected=second),
        when.value(key="order", expected="paid"),
        when.has_member(key="tags", member="red"),
        when.lacks_member(key="tags", member="blue"),
        when.at_least(key="cart", number=2, field="tea"),
        when.at_most(key="cart", number=2, field="tea"),
    ]
    done: BatchResult = orders.transaction(conditions=all_true, then=[step.put("order", "sent")])
    assert done.held
    assert done.version == found(orders.get("order")).version
    done = orders.transaction([when.absent("order")], [], otherwise=[step.get("order")])
    assert not done.held
    assert found(done.results[0].entry).text == "sent"


def batches(orders: Namespace) -> None:
    writes: list[step.Step] = [
        step.put(key="draft", value="one", ttl=HOUR),
        step.delete(key="order"),
        step.add(key="sold", amount=4, id="order-8"),
        step.add("cart", field="cake"),
        step.add_member(key="tags", member="green"),
        step.remove_member(key="tags", member="red"),
        step.set_field(key="cart", field="note", value="urgent"),
        step.remove_field(key="cart", field="tea"),
        step.expire(key="sold", ttl=None),
    ]
    orders.batch(steps=writes)
    assert orders.get("order") is None
    assert list(orders.members("tags")) == [b"green"]
    assert [field.name for field in orders.fields("cart")] == [b"cake", b"note"]

    reads = [step.get(key="draft"), step.get_counter(key="sold"), step.get_field(key="cart", field="note")]
    assert [found(result.entry).text for result in orders.batch(reads).results] == ["one", "20", "urgent"]

    result: StepResult = orders.batch([step.delete_prefix(prefix="tea/")]).results[0]
    assert result.deleted == 2
    assert not result.more


def history(past: Namespace) -> None:
    past.batch([step.add("sold"), step.add_member("tags", "red"), step.set_field("cart", "note", "gift")])
    past.put("price", "4")
    revision = past.revision()
    assert found(past.get("price")).revision == revision
    past.put("price", "5")
    past.batch([step.add("sold"), step.remove_member("tags", "red"), step.remove_field("cart", "note")])

    assert [entry.text for entry in past.history(key="price")] == ["5", "4"]
    assert found(past.get("price", revision=revision, local=False)).text == "4"
    # `typed` is the step that the changelog asks for.
    assert [entry.text for entry in past.scan(revision=revision, local=False, typed=False)] == ["4"]
    assert keys(past.elements(revision=revision, local=False)) == [b"cart", b"sold", b"tags"]
    assert past.counter("sold", revision=revision, local=False) == 1
    assert past.has_member("tags", "red", revision=revision, local=False)
    assert list(past.members("tags", revision=revision, local=False)) == [b"red"]
    assert found(past.field("cart", "note", revision=revision, local=False)).text == "gift"
    assert [field.text for field in past.fields("cart", revision=revision, local=False)] == ["gift"]
    assert past.get("nothing", local=True) is None


def watches(past: Namespace) -> None:
    with past.watch(key="price", present=True, previous=True) as changes:
        assert next(changes).kind == "present"
        assert next(changes).kind == "complete"
        past.put("price", "6")
        event: Event = next(changes)
        assert event.kind == "put"
        assert found(event.entry).previous == b"5"

    # A second watch continues where the first one has ended.
    watch: Watch = past.watch(prefix="news/")
    watch.close()
    past.put("news/1", "open")
    with past.watch(start="news/", end="news0", after=watch.cursor) as changes:
        assert found(next(iter(changes)).entry).text == "open"


def leases_and_locks(orders: Namespace) -> None:
    lease: Lease = orders.lease(ttl=HOUR)
    orders.put("worker/1", "up", lease=lease)
    orders.batch([step.put("worker/2", "up", lease=lease.id)])
    assert len(keys(orders.scan(prefix="worker/"))) == 2
    lease.revoke()
    assert keys(orders.scan(prefix="worker/")) == []
    with orders.lease(HOUR) as brief:
        assert not brief.lost
    assert brief.lost

    lock: Lock = orders.lock(name="nightly", value="ada", ttl=HOUR, wait=60)
    holder = orders.lock_holder(name="nightly")
    assert isinstance(holder, Holder)
    assert holder.token == lock.token
    assert holder.value == b"ada"
    with refused("locked"):
        orders.lock("nightly", wait=0)
    lock.release()
    assert lock.lease.lost
    with orders.lock("nightly") as later:
        assert later.token > lock.token
    assert orders.lock_holder("nightly") is None


def conflicts(contested: Namespace) -> None:
    conflict: Conflict = contested.conflicts(key="a")[0]
    assert conflict.key == b"a"
    assert conflict.cause == "concurrent"
    loser: ConflictWrite = conflict.loser
    assert loser.entry.text == "lost"
    assert loser.node == 1
    assert not loser.deleted
    assert not loser.truncated
    assert is_in_an_hour(loser.written + HOUR)

    assert next(contested.follow_conflicts(key="a")).id == conflict.id
    assert next(contested.follow_conflicts(prefix="b")).key == b"b"
    assert next(contested.follow_conflicts(start="c", end="d")).key == b"c"

    with refused("compare_failed", CompareFailed):
        contested.put_back(conflict, if_absent=True)
    version = contested.put_back(conflict=conflict, if_version=conflict.winner.entry.version)
    assert found(contested.get("a")).version == version

    contested.dismiss(conflict=contested.conflicts(prefix="b")[0])
    deadline = time.monotonic() + 60
    while contested.conflicts(start="b", end="c"):
        assert time.monotonic() < deadline, "the conflict is still listed"
        time.sleep(0.05)


def documents_and_lists(orders: Namespace) -> None:
    orders.put("menu/today", "one cake")
    with orders.mirror("menu/") as menu:
        visitor = orders.new_session()
        assert visitor.update_json("last-number", lambda last: (last or 0) + 1) == 1
        visitor.put_json("placed/1", {"item": menu["menu/today"].text}, if_absent=True)
        visitor.put_json("placed/2", {"item": "tea"})
        orders.put("menu/today", "two cakes")
        while menu["menu/today"].text != "two cakes":
            assert menu.changed(timeout=60)

    later = orders.new_session(visitor.session).tuned(timeout=60)
    assert later.get_json("placed/1") == {"item": "one cake"}
    assert [entry.json()["item"] for entry in later.scan(prefix="placed/", reverse=True, limit=1)] == ["tea"]
    assert keys(later.scan(prefix="placed/", after="placed/1", page_size=1)) == [b"placed/2"]
    assert keys(later.scan(prefix="placed", folders=True)) == [b"placed/"]
    later.update("placed/1", lambda _: DELETE)
    assert later.count(prefix="placed/") == 1

    with orders.lock("locks/report") as lock:
        assert orders.transaction([when.holds(lock)], [step.put("report", "done")]).held
        assert not lock.wait_lost(0)


def deferred_writes(client: Client, stock: Namespace) -> None:
    client.set_deferred("orders", True)
    stock.set_counter("teapots", 3)
    sale = stock.run_or_defer([step.add("teapots", -2)], conditions=[when.at_least("teapots", 2)])
    assert isinstance(sale, Deferred) or sale.held
    assert stock.counter("teapots", deferred=True) == 1
    assert stock.deferred_writes(refused=True).writes == []


async def data_with_asyncio(shop: aio.Namespace) -> None:
    await shop.tuned(freshness="quorum", copies=3).put("tea", "green")
    assert found(await shop.resume(session=shop.session).get("tea")).text == "green"
    assert shop.age == 0
    assert await shop.revision() > 0
    assert await shop.expire("tea", HOUR)
    assert [entry.key async for entry in shop.scan()] == [b"tea"]
    await shop.delete("tea")
    assert (await shop.transaction([when.absent("tea")], [step.put("tea", "black")])).held
    assert found((await shop.batch([step.get("tea")])).results[0].entry).text == "black"

    await shop.set_counter("sold", 1)
    assert await shop.add("sold") == 2
    assert await shop.counter("sold") == 2
    assert [element.key async for element in shop.elements()] == [b"sold"]
    assert (await shop.add_in_window("logins", HOUR)).count == 1

    assert await shop.add_member("tags", "red")
    assert await shop.has_member("tags", "red")
    assert [member async for member in shop.members("tags")] == [b"red"]
    assert await shop.count_members("tags") == 1
    assert await shop.remove_member("tags", "red")

    await shop.set_field("cart", "note", "gift")
    assert found(await shop.field("cart", "note")).text == "gift"
    assert [field.name async for field in shop.fields("cart")] == [b"note"]
    assert await shop.count_fields("cart") == 1
    assert await shop.remove_field("cart", "note")


async def coordination_with_asyncio(shop: aio.Namespace) -> None:
    watch: aio.Watch = await shop.watch(key="worker")
    await watch.close()
    async with await shop.watch(key="worker", after=watch.cursor) as changes:
        async with await shop.lease(ttl=HOUR) as lease:
            await shop.put("worker", "up", lease=lease)
        assert (await anext(changes)).kind == "put"
        assert (await anext(aiter(changes))).kind == "delete"

    other: aio.Lease = await shop.lease(HOUR)
    await other.revoke()
    assert other.lost

    lock: aio.Lock = await shop.lock(name="nightly", value="ada", ttl=HOUR, wait=60)
    await lock.release()
    assert lock.lease.lost
    async with await shop.lock("nightly") as later:
        assert later.token > lock.token
    assert await shop.lock_holder("nightly") is None


async def with_asyncio() -> None:
    first = aio.Client(addresses=URLS, user="ops", password="secret", timeout=60, trust_env=False)
    login = await first.request("POST", "/v1/login", {"user": "ops", "password": "secret"})
    await first.close()

    async with aio.Client(URLS, token=login["token"], timeout=60) as client:
        assert len((await client.status())["nodes"]) == 3
        await client.create_namespace("shop")
        await data_with_asyncio(client.namespace(name="shop"))
        await coordination_with_asyncio(client.namespace("shop"))
        assert [entry.text async for entry in client.namespace("past").history("price")] == ["6", "5", "4"]

        contested = client.namespace("contested")
        await contested.put_back((await contested.conflicts(key="c"))[0])
        assert found(await contested.get("c")).text == "lost"
        await contested.dismiss(await anext(contested.follow_conflicts(key="d")))

        assert (await client.plan_switch("shop", "eventual"))["to"] == "eventual"
        assert (await client.switch("shop", "eventual"))["mode"] == "eventual"
        with refused("invalid_request"):
            await client.abort_switch("shop")
        await client.delete_namespace("shop")
        assert "shop" not in [info["name"] for info in await client.namespaces()]


def main() -> None:
    with Client(addresses=URLS, user="ops", password="secret", timeout=60, trust_env=False) as client:
        cluster(client)
        for name in ["orders", "carts"]:
            values(client.namespace(name=name))
            counters_sets_and_maps(client.namespace(name))
        conditions(client.namespace("orders"))
        batches(client.namespace("orders"))
        leases_and_locks(client.namespace("orders"))
        documents_and_lists(client.namespace("orders"))
        deferred_writes(client, client.namespace("orders"))
        history(client.namespace("past"))
        watches(client.namespace("past"))
        conflicts(client.namespace("contested"))
    asyncio.run(with_asyncio())


main()
