"""Gives blocking requests a deadline, and lets another thread stop them.

The timeouts of httpx apply to each read and write, so an answer that trickles never times out. They do not cover the
resolution of names at all. This module wraps the network layer below httpx to close both gaps.
"""

import ipaddress
import queue
import socket
import ssl
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from contextvars import ContextVar
from typing import Any

import httpcore
import httpx

from ._effects import Signal, time_until
from ._forks import note_socket
from ._messages import Address

_PIECE = 16_384
"""The bytes that are written between two looks at the deadline."""
_deadline: ContextVar[float | None] = ContextVar("deadline", default=None)
_stop: ContextVar[Signal | None] = ContextVar("stop", default=None)


def client(**options: Any) -> httpx.Client:
    """Returns an httpx client that obeys `bounded`. A transport that is no `httpx.HTTPTransport` keeps its own timeouts."""
    client = httpx.Client(**options)
    # httpx has no option for the network backend of httpcore.
    for transport in [client._transport, *client._mounts.values()]:
        pool = getattr(transport, "_pool", None)
        if isinstance(pool, httpcore.ConnectionPool) and not isinstance(pool._network_backend, _Backend):
            pool._network_backend = _Backend(pool._network_backend)
    return client


def connect(address: Address, tls: ssl.SSLContext, timeout: float) -> httpcore.NetworkStream:
    """Opens a direct connection, and obeys `bounded`."""
    stream = _Backend(httpcore.SyncBackend()).connect_tcp(address.host, address.port, timeout)
    return stream.start_tls(tls, address.host, timeout) if address.is_tls else stream


def interrupt(connection: socket.socket) -> None:
    """Wakes the thread that reads from a socket."""
    # Closing would not wake the reader. The method of the base class leaves the reader's TLS state alone.
    with suppress(OSError, TypeError):
        socket.socket.shutdown(connection, socket.SHUT_RDWR)


@contextmanager
def bounded(deadline: float, stop: Signal | None) -> Iterator[None]:
    """Lets the input and output in the block fail at the deadline, or when the signal is set."""
    earlier_deadline = _deadline.set(deadline)
    earlier_stop = _stop.set(stop)
    try:
        yield
    finally:
        _stop.reset(earlier_stop)
        _deadline.reset(earlier_deadline)


def wait_for_any(timeout: float | None, *signals: Signal | None) -> None:
    """Blocks until one of the signals is set, or for the timeout."""
    # Unlike an event, this queue can be used in the handler of a Unix signal.
    woken: queue.SimpleQueue[None] = queue.SimpleQueue()
    with ExitStack() as listeners, suppress(queue.Empty):
        for signal in filter(None, signals):
            listeners.enter_context(signal.calling(lambda: woken.put(None)))
        woken.get(timeout=timeout)


class _Backend(httpcore.NetworkBackend):
    def __init__(self, backend: httpcore.NetworkBackend) -> None:
        self._backend = backend

    def connect_tcp(
        self, host: str, port: int, timeout: float | None = None, local_address: str | None = None, socket_options: Any = None
    ) -> httpcore.NetworkStream:
        def connect(left: float | None) -> httpcore.NetworkStream:
            return self._backend.connect_tcp(host, port, left, local_address, socket_options)

        return _open(connect, timeout, resolves=_is_name(host))

    def connect_unix_socket(self, path: str, timeout: float | None = None, socket_options: Any = None) -> httpcore.NetworkStream:
        return _open(lambda left: self._backend.connect_unix_socket(path, left, socket_options), timeout)

    def sleep(self, seconds: float) -> None:
        wait_for_any(_shorten(seconds, httpcore.ConnectTimeout), _stop.get())


class _Stream(httpcore.NetworkStream):
    def __init__(self, stream: httpcore.NetworkStream) -> None:
        self._stream = stream
        note_socket(self)

    def read(self, max_bytes: int, timeout: float | None = None) -> bytes:
        stop = _stop.get()
        with stop.calling(self._interrupt) if stop else nullcontext():
            return self._stream.read(max_bytes, _shorten(timeout, httpcore.ReadTimeout))

    def write(self, buffer: bytes, timeout: float | None = None) -> None:
        for start in range(0, len(buffer), _PIECE):
            self._stream.write(buffer[start : start + _PIECE], _shorten(timeout, httpcore.WriteTimeout))

    def close(self) -> None:
        self._stream.close()

    def start_tls(
        self, ssl_context: ssl.SSLContext, server_hostname: str | None = None, timeout: float | None = None
    ) -> httpcore.NetworkStream:
        return _open(lambda left: self._stream.start_tls(ssl_context, server_hostname, left), timeout)

    def get_extra_info(self, info: str) -> Any:
        return self._stream.get_extra_info(info)

    def _interrupt(self) -> None:
        interrupt(self.get_extra_info("socket"))


def _open(connect: Callable[[float | None], httpcore.NetworkStream], timeout: float | None, *, resolves: bool = False) -> _Stream:
    """Opens a stream. Nothing can interrupt that, so it runs in another thread if the caller may have to leave first."""
    timeout = _shorten(timeout, httpcore.ConnectTimeout)
    stop = _stop.get()
    if not resolves and stop is None:
        return _Stream(connect(timeout))

    opened: Future[httpcore.NetworkStream] = Future()
    done = Signal()

    def work() -> None:
        try:
            # A name can have several addresses. If the first one is silent, the next one needs time, too.
            opened.set_result(connect(timeout / 2 if resolves and timeout else timeout))
        except Exception as error:
            opened.set_exception(error)
        done.set()

    threading.Thread(target=work, name="duet-connect", daemon=True).start()
    wait_for_any(timeout, done, stop)
    if not done.is_set:
        opened.add_done_callback(_discard)
        raise httpcore.ConnectTimeout("timed out")
    return _Stream(opened.result())


def _discard(opened: Future[httpcore.NetworkStream]) -> None:
    if opened.exception() is None:
        opened.result().close()


def _shorten(timeout: float | None, error: type[Exception]) -> float | None:
    """Returns a timeout that ends by the deadline. Raises the error if the deadline has passed."""
    deadline = _deadline.get()
    if deadline is None:
        return timeout

    left = time_until(deadline)
    if left == 0:
        raise error("timed out")
    return left if timeout is None else min(timeout, left)


def _is_name(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return True
    return False
