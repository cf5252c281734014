"""The client for asyncio. It has the methods of the blocking one."""

import asyncio
import functools
import math
from collections.abc import AsyncIterator, Callable, Coroutine
from dataclasses import dataclass
from typing import Any, Concatenate, Self, Unpack

from . import _admin, _batches, _conflicts, _deferred, _keys, _lists, _locks, _typed
from ._arguments import Data
from ._asyncio_connections import Connection, connection
from ._asyncio_runner import Runner, close_connections, join_stopped_tasks, start_thread
from ._effects import Operation
from ._handles import ClientBase, NamespaceBase
from ._leases import LeaseBase, LeaseState
from ._mirrors import MirrorBase
from ._nodes import Nodes
from ._options import ReadOne, Watching
from ._pools import Direct, Pools
from ._sharing import SharedGets, SharedPuts
from ._target import Target
from ._values import Entry, Event
from ._watches import WatchBase


def _on_cluster[**P, T](
    operation: Callable[Concatenate[Nodes, P], Operation[T]],
) -> Callable[Concatenate[Client, P], Coroutine[Any, Any, T]]:
    @functools.wraps(operation)
    async def method(self: Client, /, *args: P.args, **options: P.kwargs) -> T:
        return await Runner(self._pools).run(operation(self._nodes, *args, **options))

    return method


def _on_data[**P, T](
    operation: Callable[Concatenate[Target, P], Operation[T]],
) -> Callable[Concatenate[Namespace, P], Coroutine[Any, Any, T]]:
    @functools.wraps(operation)
    async def method(self: Namespace, /, *args: P.args, **options: P.kwargs) -> T:
        return await Runner(self._pools).run(operation(self._target, *args, **options))

    return method


def _in_pages[**P, T](
    operation: Callable[Concatenate[Target, P], _lists.Pages[T]],
) -> Callable[Concatenate[Namespace, P], AsyncIterator[T]]:
    async def iterate(pools: Pools[Connection], page: _lists.Pages[T]) -> AsyncIterator[T]:
        cursor = None
        while True:
            items, cursor = await Runner(pools).run(page(cursor))
            for item in items:
                yield item
            if cursor is None:
                return

    @functools.wraps(operation)
    def method(self: Namespace, /, *args: P.args, **options: P.kwargs) -> AsyncIterator[T]:
        return iterate(self._pools, operation(self._target, *args, **options))

    return method


class Client(ClientBase[Connection]):
    """A client of a cluster. Use one for the whole program. After a fork, the child opens its own connections."""

    def namespace(self, name: str) -> Namespace:
        """Returns a namespace, without a request. All handles with this name share one session."""
        return Namespace(self._pools, self._target(name))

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
        """Closes the connections of this process, with its watches and mirrors. Its leases and locks end after their TTL."""
        self._pools.close()
        await join_stopped_tasks()
        await close_connections(self._pools)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.close()

    @staticmethod
    def _connection(way: Direct | dict[str, Any]) -> Connection:
        return connection(way)


class Namespace(NamespaceBase[Connection]):
    """The data of a namespace. It reads its own writes, through every node and in both modes."""

    _gets: SharedGets | None = None
    _puts: SharedPuts | None = None

    async def get(self, key: Data, **read: Unpack[ReadOne]) -> Entry | None:
        """Reads a plain key. Returns `None` if the key is absent. The gets of many tasks share requests."""
        if read:
            return await Runner(self._pools).run(_keys.get(self._target, key, **read))

        gets = self._gets
        if gets is None or gets.loop is not asyncio.get_running_loop():
            gets = self._gets = SharedGets(self._pools, self._target)
        return await gets.get(key)

    async def get_json(self, key: Data, **read: Unpack[ReadOne]) -> Any:
        """Reads a value and decodes it as JSON. Returns `None` if the key is absent."""
        entry = await self.get(key, **read)
        return entry.json() if entry else None

    async def put(self, key: Data, value: Data, **options: Unpack[_keys.Put]) -> str:
        """Writes a value, and returns its version. If a condition fails, it raises `CompareFailed`.

        In a strong namespace, the puts of many tasks share requests.
        """
        ttl = options.get("ttl")
        if options.keys() - {"ttl"} or isinstance(ttl, str):
            return await Runner(self._pools).run(_keys.put(self._target, key, value, **options))

        puts = self._puts
        if puts is None or puts.loop is not asyncio.get_running_loop():
            puts = self._puts = SharedPuts(self._pools, self._target)
        return await puts.put(key, value, ttl)

    async def put_json(self, key: Data, value: object, **options: Unpack[_keys.Put]) -> str:
        """Writes a value as JSON, with the options of `put`."""
        return await self.put(key, _keys.encode_json(value), **options)

    update = _on_data(_keys.update)
    update_json = _on_data(_keys.update_json)
    delete = _on_data(_keys.delete)
    expire = _on_data(_keys.expire)
    revision = _on_data(_keys.revision)

    add = _on_data(_typed.add)
    add_in_window = _on_data(_typed.add_in_window)
    counter = _on_data(_typed.counter)
    set_counter = _on_data(_typed.set_counter)
    add_member = _on_data(_typed.add_member)
    remove_member = _on_data(_typed.remove_member)
    has_member = _on_data(_typed.has_member)
    count_members = _on_data(_typed.count_members)
    set_field = _on_data(_typed.set_field)
    field = _on_data(_typed.field)
    remove_field = _on_data(_typed.remove_field)
    count_fields = _on_data(_typed.count_fields)

    count = _on_data(_lists.count)
    scan = _in_pages(_lists.scan)
    elements = _in_pages(_lists.elements)
    history = _in_pages(_lists.history)
    members = _in_pages(_lists.members)
    fields = _in_pages(_lists.fields)

    batch = _on_data(_batches.batch)
    transaction = _on_data(_batches.transaction)

    lock_holder = _on_data(_locks.lock_holder)

    conflicts = _on_data(_conflicts.conflicts)
    follow_conflicts = _in_pages(_conflicts.follow_conflicts)
    put_back = _on_data(_conflicts.put_back)
    dismiss = _on_data(_conflicts.dismiss)

    run_or_defer = _on_data(_deferred.run_or_defer)
    deferred_writes = _on_data(_deferred.deferred_writes)
    deferred_write = _on_data(_deferred.deferred_write)
    fate = _on_data(_deferred.fate)
    refusals = _in_pages(_deferred.refusals)
    run_again = _on_data(_deferred.run_again)
    dismiss_deferred = _on_data(_deferred.dismiss_deferred)

    async def watch(self, *, after: str | None = None, **options: Unpack[Watching]) -> Watch:
        """Begins a watch, which has every change after this call. `after` is the cursor of an earlier watch."""
        watch = Watch(self._pools, self._target, after, options)
        try:
            await watch._receive(self._target.ends())
            self._pools.check_open()
        except BaseException:
            await watch.close()
            raise
        return watch

    async def mirror(self, prefix: Data, *, deferred: bool = False) -> Mirror:
        """Returns a complete local copy of the keys with a prefix. A watch keeps it current until it is closed.

        Without a quorum, it begins with the copy of a node. With `deferred`, it also shows the writes that wait there.
        """
        mirror = Mirror(self._target, prefix, deferred, self._pools, functools.partial(start_thread, self._pools))
        await Runner(self._pools).run(mirror._open())
        return mirror

    async def lease(self, ttl: float) -> Lease:
        """Creates a lease that is renewed until it is revoked. It needs a strong namespace."""
        state = await Runner(self._pools).run(LeaseState(self._target, ttl).grant())
        return Lease(self._pools, state)

    async def lock(self, name: Data, *, value: Data = b"", ttl: float = 10, wait: float = math.inf) -> Lock:
        """Waits for a lock. After `wait`, it raises `locked`. If this process dies, the lock is free after `ttl`."""
        place = await Runner(self._pools).run(_locks.Waiter(self._target, name, value, ttl, wait).acquire())
        return Lock(Lease(self._pools, place.lease), place.token, place.key, place.version)


class Watch(WatchBase):
    """An iterator of changes. It continues through outages and switches. Cancelling a wait for an event loses nothing."""

    def __init__(self, pools: Pools[Connection], target: Target, after: str | None, options: Watching) -> None:
        super().__init__(target, after, options)
        self._runner = Runner(pools, self._closed)
        self._reading: asyncio.Task[None] | None = None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        self._check_owner()
        while not self._closed.is_set:
            if self._events:
                return self._take()
            await self._receive()
        raise StopAsyncIteration

    async def close(self) -> None:
        """Ends the watch, and every loop over it. Any task can call this."""
        if self._owner.is_this_process:
            self._closed.set()
            await join_stopped_tasks()
            await self._runner.disconnect()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.close()

    async def _receive(self, deadline: float = math.inf) -> None:
        # The task outlives a cancelled caller, and the next caller continues to wait for it.
        reading = self._reading = self._reading or self._runner.start(self._fetch(deadline), keeps_stream=True)
        if not reading.done():
            await asyncio.wait([reading])

        if self._reading is reading:
            self._reading = None
        if not reading.cancelled():
            reading.result()


class Mirror(MirrorBase):
    """A read-only mapping from whole keys to entries. Reading it sends no request. It stays current in a forked child, too."""

    async def changed(self, timeout: float | None = None) -> bool:  # noqa: ASYNC109
        """Waits until the copy has changed since this method last returned.

        Returns false after the timeout, or if the mirror is closed. Raises the mirror's final error.
        """
        return await Runner(self._pools).run(self._changed(timeout))

    async def close(self) -> None:
        """Ends the updates in this process. The copy keeps its last entries."""
        self._close()
        await join_stopped_tasks()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.close()


class Lease(LeaseBase):
    """A period that this client renews in the background. Keys that were written with it are deleted at its end."""

    def __init__(self, pools: Pools[Connection], state: LeaseState) -> None:
        super().__init__(state)
        self._pools = pools

    async def wait_lost(self, timeout: float | None = None) -> bool:  # noqa: ASYNC109
        """Waits until the lease is lost or revoked. Returns false after the timeout."""
        return await Runner(self._pools).run(self._state.wait_lost(timeout))

    async def revoke(self) -> None:
        """Ends the lease, and deletes its keys."""
        await Runner(self._pools).run(self._state.revoke())

    async def __aenter__(self) -> Self:
        self._state.check_owner()
        return self

    async def __aexit__(self, *error: object) -> None:
        if self._state.owner.is_this_process:
            await self.revoke()


@dataclass(frozen=True)
class Lock(_locks.LockBase):
    """A lock that this client holds, until it is released or `lost`."""

    lease: Lease

    async def wait_lost(self, timeout: float | None = None) -> bool:  # noqa: ASYNC109
        """Waits until the lock is lost or released. Returns false after the timeout."""
        return await self.lease.wait_lost(timeout)

    async def release(self) -> None:
        """Releases the lock, and revokes its lease."""
        await self.lease.revoke()

    async def __aenter__(self) -> Self:
        await self.lease.__aenter__()
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.lease.__aexit__(*error)
