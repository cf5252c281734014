"""Limits the requests that one namespace has in flight."""

import threading
from collections import OrderedDict
from collections.abc import Iterator
from contextlib import contextmanager

from ._effects import Signal
from ._forks import Owner


class Slots:
    """A fair semaphore for the threads and tasks of one process."""

    def __init__(self, size: int) -> None:
        self._free = size
        self._waiting: OrderedDict[Signal, None] = OrderedDict()
        self._lock = threading.RLock()
        self._owner = Owner()

    @contextmanager
    def claim(self) -> Iterator[Signal]:
        """Joins the queue. From the moment at which the signal is set, the block has a slot."""
        granted = Signal()
        with self._lock:
            if self._free:
                self._free -= 1
                granted.set()
            else:
                self._waiting[granted] = None
        try:
            yield granted
        finally:
            # A forked child gets here when it drops a request of its parent.
            if self._owner.is_this_process:
                self._leave(granted)

    def _leave(self, granted: Signal) -> None:
        with self._lock:
            if not granted.is_set:
                del self._waiting[granted]
            elif self._waiting:
                successor, _ = self._waiting.popitem(last=False)
                successor.set()
            else:
                self._free += 1
