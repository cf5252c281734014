"""Performs the effects of operations in the calling thread."""

import inspect
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ._blocking_connections import Connection
from ._effects import Await, Effect, Operation, Receive, Send, Signal, Spawn, Stopped, Wait, time_until
from ._forks import Owner, protect
from ._messages import Address, Response, Unanswered
from ._pools import Pool, Pools
from ._sockets import wait_for_any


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

    def run[T](self, operation: Operation[T]) -> T:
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
                    outcome = self._perform(effect)
                    resume = operation.send
                except BaseException as error:
                    outcome = error
                    resume = operation.throw
                self._check()
        finally:
            operation.close()

    def disconnect(self) -> None:
        if self._borrowed is None or not self._owner.is_this_process:
            return

        pool, address, connection = self._borrowed
        response = self._response
        self._borrowed = self._response = None
        connection.finish()
        # The signal may have shut the socket down.
        is_stopped = self._stop is not None and self._stop.is_set
        if not pool.keep(address, connection, None if is_stopped else response):
            connection.close()

    def _check(self) -> None:
        self._owner.check("this request", "the parent completes it")
        if self._stop and (self._stop.is_set or self._pools.is_closed):
            raise Stopped

    def _perform(self, effect: Effect) -> object:
        match effect:
            case Send():
                return self._send(effect)
            case Receive(deadline):
                return self._receive(deadline)
            case Wait(signal, deadline):
                wait_for_any(time_until(deadline), signal, self._stop)
            case Spawn():
                start_thread(self._pools, effect)
            case Await(awaitable):
                if inspect.iscoroutine(awaitable):
                    awaitable.close()
                raise TypeError("the blocking client cannot await; pass a plain function, or use `aio.Client`")
        return None

    def _send(self, send: Send) -> Response | Unanswered:
        if self._borrowed:
            self.disconnect()
        pool = self._pools.get()
        connection = pool.take(send.message.address)
        self._borrowed = (pool, send.message.address, connection)
        try:
            self._response = connection.send(send, self._stop)
            return self._response
        except Unanswered as error:
            return error
        finally:
            if not (send.stream and self._response and self._response.is_success):
                self.disconnect()

    def _receive(self, deadline: float) -> bytes:
        return self._borrowed[2].receive(deadline, self._stop) if self._borrowed else b""


def start_thread(pools: Pools[Connection], spawn: Spawn) -> None:
    runner = Runner(pools, spawn.stop)

    def work() -> None:
        try:
            with suppress(Stopped):
                runner.run(spawn.operation)
        finally:
            spawn.stop.set()
            runner.disconnect()

    threading.Thread(target=work, name="duet-background", daemon=True).start()
