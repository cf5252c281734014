"""Limits the requests that one namespace has in flight."""

import threading
from collections import OrderedDict

from ._effects import Signal
from ._forks import Owner

_GRANTED = Signal()
_GRANTED.set()


class Slots:
    """A fair semaphore for the threads and tasks of one process."""

    def __init__(self, size: int) -> None:
        self._free = size
        self._waiting: OrderedDict[Signal, None] = OrderedDict()
        self._lock = threading.RLock()
        self._owner = Owner()

    def claim(self) -> Signal:
        """Joins the queue. The caller has a slot from the moment at which the signal is set, until it calls `leave`."""
        with self._lock:
            if self._free:
                self._free -= 1
                return _GRANTED
            granted = Signal()
            self._waiting[granted] = None
            return granted

    def leave(self, granted: Signal) -> None:
        """Gives up a slot, or the place in the queue."""
        # A forked child gets here when it drops a request of its parent.
        if not self._owner.is_this_process:
            return

        with self._lock:
            if not granted.is_set:
                del self._waiting[granted]
            elif self._waiting:
                successor, _ = self._waiting.popitem(last=False)
                successor.set()
            else:
                self._free += 1
