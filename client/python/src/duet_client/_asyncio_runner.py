"""Performs the effects of operations with asyncio."""

import asyncio
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ._asyncio_connections import Connection
from ._effects import Await, Effect, Operation, Receive, Send, Signal, Spawn, Stopped, Wait, time_until
from ._forks import Owner, PerProcess, protect
from ._messages import Address, Response, Unanswered
from ._pools import Pool, Pools

_tasks: PerProcess[dict[asyncio.Task[None], Signal]] = PerProcess(dict)
"""The tasks in the background, with their signals to stop. An event loop keeps only weak references."""


class Runner:
    """Runs operations, one at a time. A stream stays open until the next request, or until `disconnect`."""

    def __init__(self, pools: Pools[Connection], stop: Signal | None = None) -> None:
        self._pools = pools
        self._stop = stop
        self._owner = Owner()
        self._borrowed: tuple[Pool[Connection], Address, Connection] | None = None
        self._response: Response | None = None
        if stop:
            pools.stop_at_close(stop)
            protect(self)

    async def run[T](self, operation: Operation[T]) -> T:
        """Returns the result of an operation. Raises `Stopped` once the runner's signal is set."""
        resume: Callable[[Any], Effect] = operation.send
        outcome: object = None
        try:
            while True:
                try:
                    effect = resume(outcome)
                except StopIteration as end:
                    result: T = end.value
                    return result

                self._check()
                try:
                    outcome = await self._perform(effect)
                    resume = operation.send
                except BaseException as error:
                    outcome = error
                    resume = operation.throw
                self._check()
        finally:
            operation.close()

    def start(self, operation: Operation[None], *, keeps_stream: bool = False) -> asyncio.Task[None]:
        """Runs an operation in its own task, which the runner's signal ends."""
        stop = self._stop or Signal()
        is_running = True

        def interrupt() -> None:
            nonlocal is_running
            # A second cancellation, or a late one, would interrupt the closing of the connection.
            if is_running:
                is_running = False
                task.cancel()

        async def work() -> None:
            nonlocal is_running
            has_succeeded = False
            try:
                with suppress(Stopped), stop.calling(_in_this_loop(interrupt)):
                    await self.run(operation)
                    has_succeeded = True
            finally:
                is_running = False
                if not (keeps_stream and has_succeeded):
                    await self.disconnect()

        task = asyncio.create_task(work(), name="duet-background")
        tasks = _tasks.get()
        tasks[task] = stop
        task.add_done_callback(tasks.pop)
        return task

    async def disconnect(self) -> None:
        if self._borrowed is None or not self._owner.is_this_process:
            return

        pool, address, connection = self._borrowed
        response = self._response
        self._borrowed = self._response = None
        await connection.finish()
        if not pool.keep(address, connection, response):
            await connection.close()

    def _check(self) -> None:
        self._owner.check("this request", "the parent completes it")
        if self._stop and (self._stop.is_set or self._pools.is_closed):
            raise Stopped

    async def _perform(self, effect: Effect) -> object:
        match effect:
            case Send():
                return await self._send(effect)
            case Receive(deadline):
                return await self._receive(deadline)
            case Wait(signal, deadline):
                await _wait(signal, deadline)
            case Spawn():
                _start_task(self._pools, effect)
            case Await(awaitable):
                return await awaitable
        return None

    async def _send(self, send: Send) -> Response | Unanswered:
        if self._borrowed:
            await self.disconnect()
        pool = self._pools.get(asyncio.get_running_loop())
        connection = pool.take(send.message.address)
        self._borrowed = (pool, send.message.address, connection)
        try:
            self._response = await connection.send(send)
            return self._response
        except Unanswered as error:
            return error
        finally:
            if not (send.stream and self._response and self._response.is_success):
                await self.disconnect()

    async def _receive(self, deadline: float) -> bytes:
        return await self._borrowed[2].receive(deadline) if self._borrowed else b""


def start_thread(pools: Pools[Connection], spawn: Spawn) -> None:
    """Runs background work in an event loop of its own. A forked child has no loop yet."""

    async def work() -> None:
        await _start_task(pools, spawn)
        await close_connections(pools)

    threading.Thread(target=lambda: asyncio.run(work()), name="duet-background", daemon=True).start()


async def join_stopped_tasks() -> None:
    """Waits until the tasks of this loop that were told to stop have closed their connections."""
    loop = asyncio.get_running_loop()
    if stopped := [task for task, stop in _tasks.get().copy().items() if stop.is_set and task.get_loop() is loop]:
        await asyncio.wait(stopped, timeout=1)


async def close_connections(pools: Pools[Connection]) -> None:
    for connection in pools.drain(asyncio.get_running_loop()):
        await connection.close()


def _start_task(pools: Pools[Connection], spawn: Spawn) -> asyncio.Task[None]:
    task = Runner(pools, spawn.stop).start(spawn.operation)
    task.add_done_callback(lambda _: spawn.stop.set())
    return task


async def _wait(signal: Signal, deadline: float) -> None:
    woken = asyncio.Event()
    timer = asyncio.get_running_loop().call_later(time_until(deadline), woken.set)
    try:
        with signal.calling(_in_this_loop(woken.set)):
            await woken.wait()
    finally:
        timer.cancel()


def _in_this_loop(callback: Callable[[], object]) -> Callable[[], None]:
    """Returns a function with which any thread can schedule the callback."""
    loop = asyncio.get_running_loop()

    def schedule() -> None:
        # The loop may be closed by now.
        with suppress(RuntimeError):
            loop.call_soon_threadsafe(callback)

    return schedule
