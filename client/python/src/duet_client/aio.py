"""The client for asyncio. It has the methods of the blocking one."""

import asyncio
import functools
import math
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from typing import Any, Concatenate, ParamSpec, Self, Unpack

import httpx

from . import _admin, _data, _deferred
from ._errors import DuetError
from ._exchange import IN_FLIGHT, Nodes, Operation, T, is_stream
from ._forks import Owner, PerProcess, note_socket
from ._leases import LeaseState
from ._pools import Pools
from ._session import Session
from ._tuning import Freshness, Tuning
from ._values import Data, Event
from ._watches import Watching, WatchState

P = ParamSpec("P")


async def _run(http: httpx.AsyncClient, operation: Operation[T]) -> T:
    owner = Owner()
    with closing(operation):
        answer: object = None
        while True:
            owner.check("this request", "the parent completes it")
            try:
                wanted = operation.send(answer)
            except StopIteration as end:
                result: T = end.value
                return result
            if isinstance(wanted, httpx.Request):
                try:
                    answer = response = await http.send(wanted, stream=True)
                    note_socket(response)
                    if not is_stream(response):
                        await response.aread()
                except httpx.RequestError as error:
                    answer = error
            else:
                await asyncio.sleep(wanted)


def _on_cluster(
    operation: Callable[Concatenate[Nodes, P], Operation[T]],
) -> Callable[Concatenate["Client", P], Coroutine[Any, Any, T]]:
    @functools.wraps(operation)
    async def method(self: "Client", /, *args: P.args, **options: P.kwargs) -> T:
        return await _run(self._http, operation(self._nodes, *args, **options))

    return method


def _on_data(
    operation: Callable[Concatenate[_data.Target, P], Operation[T]],
) -> Callable[Concatenate["Namespace", P], Coroutine[Any, Any, T]]:
    @functools.wraps(operation)
    async def method(self: "Namespace", /, *args: P.args, **options: P.kwargs) -> T:
        return await self._client._in_turn(operation(self._target, *args, **options))

    return method


def _in_pages(
    operation: Callable[Concatenate[_data.Target, P], _data.Pages[T]],
) -> Callable[Concatenate["Namespace", P], AsyncIterator[T]]:
    @functools.wraps(operation)
    async def method(self: "Namespace", /, *args: P.args, **options: P.kwargs) -> AsyncIterator[T]:
        page, cursor = operation(self._target, *args, **options), None
        while True:
            items, cursor = await self._client._in_turn(page(cursor))
            for item in items:
                yield item
            if cursor is None:
                return

    return method


class Client:
    """A client of a cluster. Use one for the whole program. After a fork, the child opens its own connections.

    `addresses` are the URLs of some nodes. A string can have several, with commas between them. With a password, the client
    logs in, and does so again when its token ends. `timeout` is the time for a request with all retries; each attempt gets a
    third. Other options, such as `verify`, go to httpx.
    """

    def __init__(
        self,
        addresses: str | Sequence[str],
        *,
        user: str | None = None,
        password: str | None = None,
        token: str | None = None,
        timeout: float = 15,
        **options: Any,
    ) -> None:
        self._nodes = Nodes(addresses, user, password, token, timeout)
        self._pools = Pools(httpx.AsyncClient, options)
        self._turns = PerProcess(lambda: asyncio.Semaphore(IN_FLIGHT))

    def namespace(self, name: str) -> "Namespace":
        """Returns a namespace, without a request."""
        return Namespace(self, _data.Target(self._nodes, _admin.path_of(name), self._nodes.session(name), Tuning()))

    status = _on_cluster(_admin.status)
    namespaces = _on_cluster(_admin.namespaces)
    create_namespace = _on_cluster(_admin.create_namespace)
    delete_namespace = _on_cluster(_admin.delete_namespace)
    plan_switch = _on_cluster(_admin.plan_switch)
    switch = _on_cluster(_admin.switch)
    abort_switch = _on_cluster(_admin.abort_switch)
    set_deferred = _on_cluster(_admin.set_deferred)
    request = _on_cluster(_admin.request)

    async def close(self) -> None:
        if pool := self._pools.close():
            await pool.aclose()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.close()

    @property
    def _http(self) -> httpx.AsyncClient:
        return self._pools.get()

    async def _in_turn(self, operation: Operation[T]) -> T:
        async with self._turns.get():
            return await _run(self._http, operation)


class Namespace:
    """The data of a namespace. It reads its own writes, through every node and in both modes."""

    def __init__(self, client: Client, target: _data.Target) -> None:
        self._client, self._target = client, target

    get = _on_data(_data.get)
    put = _on_data(_data.put)
    delete = _on_data(_data.delete)
    expire = _on_data(_data.expire)
    revision = _on_data(_data.revision)
    add = _on_data(_data.add)
    add_in_window = _on_data(_data.add_in_window)
    counter = _on_data(_data.counter)
    set_counter = _on_data(_data.set_counter)
    add_member = _on_data(_data.add_member)
    remove_member = _on_data(_data.remove_member)
    has_member = _on_data(_data.has_member)
    count_members = _on_data(_data.count_members)
    set_field = _on_data(_data.set_field)
    field = _on_data(_data.field)
    remove_field = _on_data(_data.remove_field)
    count_fields = _on_data(_data.count_fields)
    batch = _on_data(_data.batch)
    transaction = _on_data(_data.transaction)
    lock_holder = _on_data(_data.lock_holder)
    conflicts = _on_data(_data.conflicts)
    put_back = _on_data(_data.put_back)
    dismiss = _on_data(_data.dismiss)
    run_or_defer = _on_data(_deferred.run_or_defer)
    deferred_writes = _on_data(_deferred.deferred_writes)
    deferred_write = _on_data(_deferred.deferred_write)
    run_again = _on_data(_deferred.run_again)
    dismiss_deferred = _on_data(_deferred.dismiss_deferred)
    follow_conflicts = _in_pages(_data.follow_conflicts)
    scan = _in_pages(_data.scan)
    elements = _in_pages(_data.elements)
    history = _in_pages(_data.history)
    members = _in_pages(_data.members)
    fields = _in_pages(_data.fields)

    @property
    def session(self) -> str:
        """The session as text, for a cookie or another process."""
        return ",".join(self._target.session.tokens())

    def resume(self, session: str) -> "Namespace":
        """Returns a handle that continues the session of a text. This handle keeps its own."""
        return Namespace(self._client, replace(self._target, session=Session(self._target.session.writes, session)))

    def tuned(self, *, freshness: Freshness | None = None, copies: int | None = None) -> "Namespace":
        """Returns a handle in the same session whose reads are so fresh, and whose eventual writes wait for so many members."""
        return Namespace(self._client, replace(self._target, tuning=Tuning(freshness, copies)))

    @property
    def age(self) -> float:
        """The greatest age of this handle's answers so far: 0 if all were current, and infinite if one age was unknown."""
        return self._target.tuning.age

    async def watch(self, *, after: str | None = None, **options: Unpack[Watching]) -> "Watch":
        """Begins a watch, which has every change after this call. `after` is the cursor of an earlier watch."""
        return await Watch(self._target, after, options)._start(self._client._http)

    async def lease(self, ttl: float) -> "Lease":
        """Creates a lease that is renewed until it is revoked. It needs a strong namespace."""
        return await self._lease(ttl, -math.inf)

    async def lock(self, name: Data, *, value: Data = b"", ttl: float = 10, wait: float = math.inf) -> "Lock":
        """Waits for a lock. After `wait`, it raises `locked`. If this process dies, the lock is free after `ttl`."""
        deadline, lease = time.monotonic() + wait, await self.lease(ttl)
        try:
            while (token := await _run(self._client._http, lease._queue(name, value, deadline))) is None:
                # After an outage, the client waits at the end of the queue.
                lease = await self._lease(ttl, deadline)
        except BaseException:
            with suppress(DuetError):
                await lease.revoke()
            raise
        return Lock(lease, token)

    async def _lease(self, ttl: float, deadline: float) -> "Lease":
        return await Lease(self._target.nodes, self._target.path, ttl)._start(self._client._http, deadline)


class Watch(WatchState):
    """An iterator of changes. It continues through outages and switches."""

    async def _start(self, http: httpx.AsyncClient) -> Self:
        self._http, self._chunks = http, self._follow(http)
        while not self._ready:
            self._receive(await anext(self._chunks))
        return self

    async def _follow(self, http: httpx.AsyncClient) -> AsyncGenerator[bytes]:
        while True:
            if response := await _run(http, self._connect()):
                try:
                    with suppress(httpx.RequestError):
                        async for chunk in response.aiter_bytes():
                            yield chunk
                finally:
                    await response.aclose()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        while (event := self._take()) is None:
            try:
                self._receive(await anext(self._chunks))
            except asyncio.CancelledError:
                # A timeout around this call ends only the connection.
                self._chunks = self._follow(self._http)
                raise
        return event

    async def close(self) -> None:
        if self._owner.is_this_process:
            self._ready.clear()
            await self._chunks.aclose()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.close()


class Lease(LeaseState):
    """A period that this client renews in the background."""

    async def _start(self, http: httpx.AsyncClient, deadline: float) -> Self:
        await _run(http, self._grant_until(deadline))
        self._http = http
        self._keeper = asyncio.create_task(self._renew())
        return self

    async def _renew(self) -> None:
        # httpx raises this after the client was closed. The lease then ends after its time.
        with suppress(RuntimeError):
            await _run(self._http, self._keep())

    async def revoke(self) -> None:
        """Ends the lease, and deletes its keys."""
        self._check_owner()
        self._keeper.cancel()
        await _run(self._http, self._revoke())

    async def __aenter__(self) -> Self:
        self._check_owner()
        return self

    async def __aexit__(self, *error: object) -> None:
        if self._owner.is_this_process:
            await self.revoke()


@dataclass(frozen=True)
class Lock:
    """A lock that this client holds, until its lease is lost."""

    lease: Lease
    token: int
    """A number that is higher than those of all earlier holders."""

    async def release(self) -> None:
        await self.lease.revoke()

    async def __aenter__(self) -> Self:
        self.lease._check_owner()
        return self

    async def __aexit__(self, *error: object) -> None:
        if self.lease._owner.is_this_process:
            await self.release()
