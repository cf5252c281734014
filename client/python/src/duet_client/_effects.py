"""The input and output that an operation can ask for.

An operation is a generator: it yields an effect, and gets the result. So each rule of this package exists once.
`_blocking_runner` performs the effects with threads, and `_asyncio_runner` with tasks.
If the caller is interrupted or cancelled, the runner raises that exception inside the operation.

Each deadline is a time of `time.monotonic`.
"""

import os
import threading
import time
from collections.abc import Awaitable, Callable, Generator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from ._messages import Message


class Signal:
    """A flag that is set once. Threads and tasks can wait for it. It has no mutex that a fork could leave locked."""

    def __init__(self) -> None:
        self.is_set = False
        self._listeners: dict[object, tuple[Callable[[], object], int]] = {}

    def set(self) -> None:
        self.is_set = True
        for listener, process in self._listeners.copy().values():
            if process == os.getpid():
                listener()

    @contextmanager
    def calling(self, listener: Callable[[], object]) -> Iterator[None]:
        """Calls the listener at least once if the flag is set before the block ends."""
        handle = object()
        self._listeners[handle] = (listener, os.getpid())
        try:
            if self.is_set:
                listener()
            yield
        finally:
            del self._listeners[handle]


@dataclass(slots=True)
class Send:
    """Sends a request. The result is the complete response, or `Unanswered`."""

    message: Message
    deadline: float
    stream: bool = False
    """Whether the body of a successful response is left to `Receive`."""


@dataclass(frozen=True)
class Receive:
    """Reads from the last response. The result is empty if the stream has ended or failed, and at the deadline."""

    deadline: float


@dataclass(frozen=True)
class Wait:
    """Waits until the signal is set, or until the deadline."""

    signal: Signal
    deadline: float


@dataclass(frozen=True)
class Spawn:
    """Runs an operation in the background until `stop` is set. The end of the operation or of the client sets `stop`, too."""

    operation: Operation[None]
    stop: Signal


@dataclass(frozen=True)
class Await:
    """Awaits the result of a user's function."""

    awaitable: Awaitable[object]


Effect = Send | Receive | Wait | Spawn | Await
type Operation[T] = Generator[Effect, Any, T]


class Stopped(BaseException):
    """The end of an operation whose runner was told to stop."""


def pause(seconds: float) -> Wait:
    return Wait(Signal(), time.monotonic() + seconds)


def time_until(deadline: float) -> float:
    """Returns the seconds until a deadline, in the range that Python's functions for waiting accept."""
    return min(max(deadline - time.monotonic(), 0), threading.TIMEOUT_MAX / 2)
