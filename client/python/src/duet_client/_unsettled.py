"""Eventual writes whose outcome the session has not learned.

Such a write may still run, for example when a paused node continues. Even so, the session's next write of the key must win.
So each write has a limit: the node stamps it before that time, or refuses it. The next write asks for a stamp after the limit.

Limits are times of the cluster, in milliseconds.
"""

import base64
import math
import threading
import time
from dataclasses import dataclass

from ._forks import PerProcess
from ._messages import Response

_MEMORY_MS = 60_000
"""The time for which a write is remembered after its limit. By then, every correct clock gives later stamps."""
_HORIZON_MS = 600_000
"""A limit that is further ahead comes from a damaged text or from another cluster."""
_NAMED_KEYS = 16
"""The most keys of one write that a session names."""
_NAMED_BYTES = 64
"""The length at which a node takes a named key as a prefix."""
_TRUSTED = 60.0
"""The seconds for which the cluster's time is estimated without a new answer."""


class Clock:
    """An estimate of the cluster's time, which ignores the date of this machine."""

    def __init__(self) -> None:
        self._offset_ms: float | None = None
        self._heard = -math.inf

    def note(self, response: Response) -> None:
        """Learns from the answer to a request for data. An answer of `duet web` has no time."""
        text = response.headers.get("duet-time-ms", "")
        if text.isdecimal():
            self._offset_ms = int(text) - time.monotonic() * 1000
        if text or response.is_success:
            self._heard = time.monotonic()

    def now(self) -> int | None:
        return None if self._offset_ms is None else int(self._offset_ms + time.monotonic() * 1000)

    @property
    def is_stale(self) -> bool:
        return time.monotonic() > self._heard + _TRUSTED


@dataclass(slots=True)
class Footprint:
    """The keys that a write can change."""

    keys: tuple[bytes, ...] = ()
    prefixes: tuple[bytes, ...] = ()
    puts: tuple[bytes, ...] = ()
    """The keys that get a plain value."""
    additions: tuple[bytes, ...] = ()
    """The counters, sets and maps that get an element."""
    commutes: bool = False
    """Whether the write only adds to numbers, and so cannot undo a later one."""

    def tokens(self, limit: int, namespace: str) -> set[str]:
        """Returns the tokens that tell a node of this write, so that no later removal misses it."""
        tokens = set()
        for kind, keys in (("put", self.puts), ("add", self.additions)):
            for key in keys if len(keys) <= _NAMED_KEYS else [b""]:
                name = base64.urlsafe_b64encode(key[:_NAMED_BYTES]).decode().rstrip("=")
                tokens.add(f"{kind}.{limit}.{name}.{namespace}")
        return tokens


class Unsettled:
    """The limits of a session's unsettled writes."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._keys: dict[bytes, int] = {}
        self._prefixes: dict[bytes, int] = {}
        self._next_sweep = 0
        self._lock = PerProcess(threading.RLock)

    def remember(self, footprint: Footprint, limit: int) -> None:
        with self._lock.get():
            for key in footprint.keys:
                self._keys[key] = max(limit, self._keys.get(key, 0))
            for prefix in footprint.prefixes:
                self._prefixes[prefix] = max(limit, self._prefixes.get(prefix, 0))

    def limit(self, footprint: Footprint) -> int:
        """Returns the time after which a write must be stamped, or 0."""
        if not self._keys and not self._prefixes:
            return 0

        with self._lock.get():
            self._sweep()
            limits = [self._keys.get(key, 0) for key in footprint.keys]
            if footprint.prefixes:
                limits += [limit for key, limit in self._keys.items() if key.startswith(footprint.prefixes)]
            for prefix, limit in self._prefixes.items():
                is_below = any(name.startswith(prefix) for name in footprint.keys + footprint.prefixes)
                if is_below or prefix.startswith(footprint.prefixes):
                    limits.append(limit)
            return max(limits, default=0)

    def _sweep(self) -> None:
        now = self._clock.now()
        if now is not None and now >= self._next_sweep:
            relevant = range(now - _MEMORY_MS, now + _HORIZON_MS)
            self._keys = {key: limit for key, limit in self._keys.items() if limit in relevant}
            self._prefixes = {prefix: limit for prefix, limit in self._prefixes.items() if limit in relevant}
            self._next_sweep = now + 1000
