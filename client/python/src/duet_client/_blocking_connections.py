"""The two kinds of blocking connections: a direct one, and one through httpx for its options."""

import time
from collections.abc import Iterator
from contextlib import nullcontext, suppress
from typing import Any

import httpcore
import httpx

from . import _http, _httpx, _sockets
from ._effects import Send, Signal
from ._forks import note_socket
from ._messages import Message, Response, Unanswered
from ._pools import Direct

_PIECE = 65_536
"""The bytes that are read or written between two looks at the deadline."""


class DirectConnection:
    def __init__(self, direct: Direct) -> None:
        self._direct = direct
        self._reader = _http.Reader(direct.most_idle)
        self._stream: httpcore.NetworkStream | None = None
        self._socket: Any = None
        self._silence = 0.0

    def send(self, send: Send, stop: Signal | None) -> Response:
        """Returns the response, or raises `Unanswered`."""
        message = send.message
        if self._stream is None or not self._reader.may_continue(self._socket):
            self._open(message, send.deadline, stop)

        self._reader.expect(message.method)
        self._silence = message.silence
        try:
            if stop is None:
                return self._exchange(send)
            with stop.calling(self._interrupt):
                return self._exchange(send)
        except OSError as error:
            raise Unanswered(error, is_broken=not isinstance(error, TimeoutError)) from None

    def receive(self, deadline: float, stop: Signal | None) -> bytes:
        """Returns the next part of a stream. It is empty if the stream has ended or failed, and at the deadline."""
        with suppress(OSError), stop.calling(self._interrupt) if stop else nullcontext():
            while not self._reader.unread and not self._reader.is_complete:
                self._read(deadline)
        return self._reader.take()

    def finish(self) -> None:
        """Gives up the rest of the response."""
        if not self._reader.is_complete:
            self.close()

    def close(self) -> None:
        stream = self._stream
        self._stream = None
        if stream:
            stream.close()

    def _open(self, message: Message, deadline: float, stop: Signal | None) -> None:
        self.close()
        self._reader = _http.Reader(self._direct.most_idle)
        try:
            with _sockets.bounded(deadline, stop):
                self._stream = _sockets.connect(message.address, self._direct.tls, message.patience)
        except (httpcore.ConnectError, httpcore.ConnectTimeout) as error:
            raise Unanswered(error, is_unsent=True) from None
        self._socket = self._stream.get_extra_info("socket")

    def _exchange(self, send: Send) -> Response:
        self._write(_http.encode(send.message), send.message.patience, send.deadline)
        while True:
            self._read(send.deadline)
            if response := self._reader.response(send.stream):
                return response

    def _write(self, data: bytes, patience: float, deadline: float) -> None:
        rest = memoryview(data) if len(data) > _PIECE else data
        try:
            while rest:
                self._limit(patience, deadline)
                rest = rest[self._socket.send(rest[:_PIECE]) :]
        except TimeoutError:
            raise
        except OSError:
            # A server can refuse a request before it has read the body. Its answer says more than this error.
            pass

    def _read(self, deadline: float) -> None:
        self._limit(self._silence, deadline)
        self._reader.feed(self._socket.recv(_PIECE))

    def _limit(self, seconds: float, deadline: float) -> None:
        seconds = min(seconds, deadline - time.monotonic())
        if seconds <= 0:
            raise TimeoutError("timed out")
        # Setting it is a call of the kernel.
        if seconds != self._socket.gettimeout():
            self._socket.settimeout(seconds)

    def _interrupt(self) -> None:
        _sockets.interrupt(self._socket)


class HttpxConnection:
    def __init__(self, options: dict[str, Any]) -> None:
        self._client = _sockets.client(**options)
        self._response: httpx.Response | None = None
        self._chunks: Iterator[bytes] = iter(())

    def send(self, send: Send, stop: Signal | None) -> Response:
        try:
            with _sockets.bounded(send.deadline, stop):
                response = self._response = self._client.send(_httpx.request(send.message), stream=True)
                note_socket(response.extensions.get("network_stream"))
                if not (send.stream and response.is_success):
                    return _httpx.response(send.message, response, response.read())
            self._chunks = response.iter_bytes()
            return _httpx.response(send.message, response, b"")
        except httpx.RequestError as error:
            raise _httpx.unanswered(error) from None

    def receive(self, deadline: float, stop: Signal | None) -> bytes:
        with suppress(httpx.RequestError), _sockets.bounded(deadline, stop):
            return next(self._chunks, b"")
        return b""

    def finish(self) -> None:
        response = self._response
        self._response = None
        self._chunks = iter(())
        if response:
            response.close()

    def close(self) -> None:
        self._client.close()


type Connection = DirectConnection | HttpxConnection


def connection(way: Direct | dict[str, Any]) -> Connection:
    return DirectConnection(way) if isinstance(way, Direct) else HttpxConnection(way)
