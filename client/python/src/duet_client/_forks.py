"""Keeps a forked child apart from its parent.

A child inherits the parent's sockets, and mutexes that other threads held at that moment. If both processes used one socket,
each could read the answer for the other. So every piece of such state has one of two forms:

- `PerProcess` state is created again in the child: connections, mutexes, the numbers of writes, and the watches of mirrors.
- State with an `Owner` refuses the child: watches, leases, and requests that are under way.

Both compare process ids at each use, because a server that is written in C can fork without running Python's hooks.
"""

import os
from collections.abc import Callable
from contextlib import suppress
from typing import Any
from weakref import WeakKeyDictionary, WeakSet

from ._errors import ForkError

_generation = 0
"""The number of forks that have led to this process. A process can get the id of an ancestor that has ended."""
_streams: WeakKeyDictionary[Any, os.stat_result] = WeakKeyDictionary()
"""The network streams of this process, each with the identity of its socket."""
_protected: WeakSet[object] = WeakSet()
_inherited: list[object] = []
restarts: set[Callable[[], None]] = set()
"""The functions that continue background work in a child, which inherits no threads."""

with suppress(ImportError, AttributeError):
    import ctypes

    # The extra reference keeps the list alive while the interpreter exits; see `protect`.
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(_inherited))


class Owner:
    """The process that has created an object."""

    def __init__(self) -> None:
        self._process = (os.getpid(), _generation)

    @property
    def is_this_process(self) -> bool:
        return self._process == (os.getpid(), _generation)

    def check(self, subject: str, remedy: str) -> None:
        """Raises `ForkError` in every other process."""
        if not self.is_this_process:
            message = f"{subject} belongs to process {self._process[0]}, and cannot be used after a fork; {remedy}"
            raise ForkError("forked", "caller", message)


class PerProcess[T]:
    """A value that each process creates at its first use. The values of ancestors stay untouched."""

    def __init__(self, create: Callable[[], T]) -> None:
        self._create = create
        self._values: dict[tuple[int, int], T] = {}

    def get(self) -> T:
        process = (os.getpid(), _generation)
        value = self._values.get(process)
        # If two threads create a value at once, both use the first. A mutex here could be inherited while it is held.
        return self._values.setdefault(process, self._create()) if value is None else value


def protect(holder: object) -> None:
    """Keeps a child from finalizing an object that holds connections.

    For example, the finalizer of a response takes the mutex of the parent's pool, and could wait for ever.
    """
    _protected.add(holder)


def note_socket(stream: Any) -> None:
    """Remembers the socket of a network stream, so that a child gives up its copy.

    Otherwise, a node would continue a watch that the parent has closed, for as long as the child lives.
    """
    # A transport of the user can have streams of any type.
    with suppress(Exception):
        if stream is not None and stream not in _streams:
            _streams[stream] = os.fstat(stream.get_extra_info("socket").fileno())


def _enter_child() -> None:
    global _generation
    _generation += 1
    _inherited.extend(_protected)
    _protected.clear()

    for stream, identity in list(_streams.items()):
        # The stream may be closed already.
        with suppress(Exception), open(os.devnull, "rb", buffering=0) as placeholder:
            descriptor = stream.get_extra_info("socket").fileno()
            if os.path.samestat(os.fstat(descriptor), identity):
                # This sends nothing. The number stays taken, so the inherited object can never reach another file.
                os.dup2(placeholder.fileno(), descriptor, inheritable=False)
    _streams.clear()

    for restart in restarts.copy():
        restart()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_enter_child)
