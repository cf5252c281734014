"""The connections of a client.

A connection here is an httpx client that serves one request at a time. In one shared pool of httpx, each request would
examine all connections, and could wait for one. The stuck requests of one namespace would then slow down all others.
"""

import asyncio
import ipaddress
import threading
from collections import defaultdict
from collections.abc import Callable
from typing import Any
from weakref import WeakSet

import httpx

from ._arguments import exclusive, flag, known, wrong_type
from ._effects import Signal
from ._forks import Owner, PerProcess, protect

type Connection = httpx.Client | httpx.AsyncClient
Loop = asyncio.AbstractEventLoop | None

_LIMITS = httpx.Limits(max_connections=None, max_keepalive_connections=64)
_FOR_TRANSPORT = ["verify", "cert", "http1", "http2", "limits", "proxy"]
"""The options that httpx cannot apply to a transport of the user."""
_FOR_CLIENT = ["auth", "default_encoding", "event_hooks", "follow_redirects", "max_redirects", "mounts", "transport", "trust_env"]


class Pools[Http: Connection]:
    """One pool for each process and event loop that uses a client."""

    def __init__(self, create: Callable[..., Http], options: dict[str, Any]) -> None:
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
        self._has_user_transport = any([options.get("transport"), *(options.get("mounts") or {}).values()])
        self._first_user: Owner | None = None
        self._pools: PerProcess[dict[Loop, Pool[Http]]] = PerProcess(dict)
        self._stops: PerProcess[WeakSet[Signal]] = PerProcess(WeakSet)
        self._lock = PerProcess(threading.RLock)

        # Invalid options fail here, and not at the first request.
        self._connect("localhost")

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

    def _connect(self, host: str) -> Http:
        # A proxy from the environment cannot reach this machine's loopback, and would see the password in plain text.
        direct = {"trust_env": False} if _is_loopback(host) else {}
        connection = self._create(**self._options | direct)
        protect(connection)
        return connection


class Pool[Http: Connection]:
    """The connections of one process and event loop. Taking a connection never waits."""

    def __init__(self, connect: Callable[[str], Http], most_idle: int | None, shares_transport: bool) -> None:
        self._connect = connect
        self._most_idle = most_idle
        self._shares_transport = shares_transport
        self._idle: defaultdict[bytes, list[Http]] = defaultdict(list)
        self._all: WeakSet[Http] = WeakSet()
        self._is_drained = False
        self._lock = threading.RLock()

    def take(self, url: httpx.URL) -> Http:
        with self._lock:
            if idle := self._idle[url.netloc]:
                return idle.pop()

        connection = self._connect(url.host)
        with self._lock:
            self._all.add(connection)
        return connection

    def keep(self, url: httpx.URL, connection: Http, is_reusable: bool) -> bool:
        """Takes a connection back. If the result is false, the caller must close the connection."""
        with self._lock:
            idle = self._idle[url.netloc]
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


def is_reusable(response: httpx.Response | None) -> bool:
    """Returns whether to keep a connection. Behind a balancer for TCP, only a new connection can leave a failing node."""
    return response is not None and not response.is_server_error


def _is_loopback(host: str) -> bool:
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return host.removesuffix(".").rpartition(".")[2] == "localhost"
    return (getattr(address, "ipv4_mapped", None) or address).is_loopback
