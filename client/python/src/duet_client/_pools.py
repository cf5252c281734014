"""The connections of a client.

A connection serves one request at a time. In one shared pool of httpx, each request would examine all connections, and could
wait for one. The stuck requests of one namespace would then slow down all others.

httpx takes most of the time of a request. So a connection is direct, unless it needs a proxy or an option of httpx.
"""

import ipaddress
import ssl
import threading
import time
import urllib.request
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any
from weakref import WeakSet
lazy import asyncio

import httpx

from ._arguments import exclusive, flag, known, wrong_type
from ._effects import Signal
from ._forks import Owner, PerProcess, protect
from ._messages import Address, Response

type Loop = asyncio.AbstractEventLoop | None

_LIMITS = httpx.Limits(max_connections=None, max_keepalive_connections=64)
_FOR_TRANSPORT = ["verify", "cert", "http1", "http2", "limits", "proxy"]
"""The options that httpx cannot apply to a transport of the user."""
_FOR_CLIENT = ["auth", "default_encoding", "event_hooks", "follow_redirects", "max_redirects", "mounts", "transport", "trust_env"]
_FOR_DIRECT = {"verify", "cert", "limits", "trust_env"}
"""The options that a direct connection obeys."""
_HOPELESS = 16
"""The failures in a row after which an address seems to lead to no better node."""
_PROBE_PAUSE = 0.1
"""The time between two new connections that look for a better node behind such an address."""


@dataclass(frozen=True)
class Direct:
    """The settings of a direct connection."""

    tls: ssl.SSLContext
    most_idle: float | None
    """The seconds after which an unused connection is not used again."""


class Pools[Http]:
    """One pool for each process and event loop that uses a client."""

    def __init__(self, create: Callable[[Direct | dict[str, Any]], Http], options: dict[str, Any]) -> None:
        known(options, _FOR_TRANSPORT + _FOR_CLIENT)
        for name in _FOR_TRANSPORT:
            exclusive(transport=options.get("transport"), **{name: options.get(name) is not None})
        for name in ("http1", "http2", "follow_redirects", "trust_env"):
            flag(options.get(name), name)
        known(options.get("event_hooks") or {}, ["request", "response"])

        self.limits: httpx.Limits = options.get("limits", _LIMITS)
        if not isinstance(self.limits, httpx.Limits):
            raise wrong_type("limits", "httpx.Limits", self.limits)

        # Loading certificates is slow, so all connections share one context. In one step, httpx can ignore `cert`.
        context = httpx.create_ssl_context(options.get("verify", True), trust_env=options.get("trust_env", True))
        context = httpx.create_ssl_context(context, options.get("cert"))

        self.is_closed = False
        self._create = create
        self._options = {**options, "verify": context, "cert": None}
        self._direct = Direct(context, self.limits.keepalive_expiry) if options.keys() <= _FOR_DIRECT else None
        self._has_user_transport = any([options.get("transport"), *(options.get("mounts") or {}).values()])
        self._first_user: Owner | None = None
        self._pools: PerProcess[dict[Loop, Pool[Http]]] = PerProcess(dict)
        self._stops: PerProcess[WeakSet[Signal]] = PerProcess(WeakSet)
        self._lock = PerProcess(threading.RLock)

        # Invalid options fail here, and not at the first request.
        self._connect(Address("http://localhost"))

    def get(self, loop: Loop = None) -> Pool[Http]:
        """Returns the pool of this process and loop."""
        self.check_open()
        pools = self._pools.get()
        if pool := pools.get(loop):
            return pool

        # The transport of a user cannot be copied. It has no connections until its first request.
        self._first_user = self._first_user or Owner()
        if self._has_user_transport:
            self._first_user.check("a client with `transport` or `mounts`", "create both in this process")

        for other in pools.copy():
            if other and other.is_closed():
                pools.pop(other, None)
        return pools.setdefault(loop, Pool(self._connect, self.limits.max_keepalive_connections, self._has_user_transport))

    def check_open(self) -> None:
        if self.is_closed:
            raise RuntimeError("Cannot send a request, as the client has been closed.")

    def stop_at_close(self, stop: Signal) -> None:
        with self._lock.get():
            self._stops.get().add(stop)
        if self.is_closed:
            stop.set()

    def close(self) -> None:
        """Refuses further requests, and stops the watches and the background work of this process."""
        self.is_closed = True
        with self._lock.get():
            stops = list(self._stops.get())
        for stop in stops:
            stop.set()

    def drain(self, loop: Loop = None) -> list[Http]:
        """Removes the pool of this process and loop. Returns its connections, which the caller must close."""
        pool = self._pools.get().pop(loop, None)
        return pool.drain() if pool else []

    def _connect(self, address: Address) -> Http:
        # A proxy from the environment cannot reach this machine's loopback, and would see the password in plain text.
        trusts_env = self._options.get("trust_env", True) and not _is_loopback(address.host)
        may_have_proxy = trusts_env and urllib.request.getproxies().keys() - {"no"}
        if self._direct and not may_have_proxy and not address.has_user:
            connection = self._create(self._direct)
        else:
            connection = self._create(self._options | {"trust_env": bool(trusts_env)})
        protect(connection)
        return connection


class Pool[Http]:
    """The connections of one process and event loop. Taking a connection never waits."""

    def __init__(self, connect: Callable[[Address], Http], most_idle: int | None, shares_transport: bool) -> None:
        self._connect = connect
        self._most_idle = most_idle
        self._shares_transport = shares_transport
        self._idle: defaultdict[Address, list[Http]] = defaultdict(list)
        self._failures: defaultdict[Address, _Failures] = defaultdict(_Failures)
        self._all: WeakSet[Http] = WeakSet()
        self._is_drained = False
        self._lock = threading.RLock()

    def take(self, address: Address) -> Http:
        with self._lock:
            if idle := self._idle[address]:
                return idle.pop()

        connection = self._connect(address)
        with self._lock:
            self._all.add(connection)
        return connection

    def keep(self, address: Address, connection: Http, response: Response | None) -> bool:
        """Takes a connection back after its response. If the result is false, the caller must close the connection."""
        with self._lock:
            is_reusable = response is not None and not self._failures[address].replaces_connection(response)
            idle = self._idle[address]
            has_room = self._most_idle is None or len(idle) < self._most_idle
            # Closing one connection would close a shared transport for all.
            is_kept = not self._is_drained and (self._shares_transport or (is_reusable and has_room))
            if is_kept:
                idle.append(connection)
            return is_kept

    def drain(self) -> list[Http]:
        with self._lock:
            self._is_drained = True
            return list(self._all)


class _Failures:
    """The failures in a row at one address.

    Behind a balancer for TCP, only a new connection can leave a failing node. But if all connections fail, as at a node that is
    cut off, hundreds of calls would burden that node with a handshake for each attempt.
    """

    def __init__(self) -> None:
        self._count = 0
        self._last_replaced = 0.0

    def replaces_connection(self, response: Response) -> bool:
        """Notes a response. Returns whether a new connection should replace the one that has brought it."""
        if response.status < 500:
            self._count = 0
            return False

        self._count += 1
        now = time.monotonic()
        if self._count > _HOPELESS and now < self._last_replaced + _PROBE_PAUSE:
            return False
        self._last_replaced = now
        return True


def _is_loopback(host: str) -> bool:
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return host.removesuffix(".").rpartition(".")[2] == "localhost"
    return (getattr(address, "ipv4_mapped", None) or address).is_loopback
