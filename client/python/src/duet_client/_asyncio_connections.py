"""The two kinds of connections for asyncio: a direct one, and one through httpx for its options."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any, cast, override

import httpx

from . import _http, _httpx
from ._effects import Send, time_until
from ._forks import note_socket
from ._messages import Message, Response, Unanswered
from ._pools import Direct

_MARGIN = 0.05
"""The time by which a timeout of httpx comes first. Only httpx knows whether a request is still unsent."""
_STAGGER = 0.25
"""The time after which the next address of a name is tried as well (RFC 8305, section 5)."""
_UNREAD = 1 << 20
"""The bytes of a stream that may wait for their reader."""


class _Socket(asyncio.Protocol):
    """An open connection, and the task that waits for its bytes."""

    transport: asyncio.Transport

    def __init__(self, most_idle: float | None) -> None:
        self.reader = _http.Reader(most_idle)
        self.is_streaming = False
        self._loop = asyncio.get_running_loop()
        self._arrival: asyncio.Future[bool] | None = None
        self._error: OSError | None = None

    async def wait(self, seconds: float) -> None:
        """Waits for further bytes. Raises `OSError` if none arrive."""
        if self._error:
            raise self._error

        unsent = self.transport.get_write_buffer_size()
        self._arrival = self._loop.create_future()
        timer = self._loop.call_later(seconds, self._wake, False)
        try:
            has_arrived = await self._arrival
        finally:
            timer.cancel()
        # A server that still reads a large request is not silent.
        if not has_arrived and self.transport.get_write_buffer_size() >= unsent:
            raise TimeoutError("timed out")

    def may_continue(self) -> bool:
        return not self.transport.is_closing() and self.reader.may_continue(self.get_extra_info("socket"))

    def get_extra_info(self, name: str) -> Any:
        return self.transport.get_extra_info(name)

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        note_socket(self)

    @override
    def data_received(self, data: bytes) -> None:
        try:
            self.reader.feed(data)
        except OSError as error:
            self._error = self._error or error
            self.transport.abort()
        if self.is_streaming and self.reader.unread > _UNREAD:
            self.transport.pause_reading()
        self._wake(True)

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        if exc is None and self._error is None:
            with suppress(OSError):
                self.reader.feed(b"")
        self._error = self._error or ConnectionError(repr(exc) if exc else "the server has closed the connection")
        self._wake(True)

    def _wake(self, has_arrived: bool) -> None:
        if self._arrival and not self._arrival.done():
            self._arrival.set_result(has_arrived)


class DirectConnection:
    def __init__(self, direct: Direct) -> None:
        self._direct = direct
        self._socket: _Socket | None = None
        self._silence = 0.0

    async def send(self, send: Send) -> Response:
        """Returns the response, or raises `Unanswered`."""
        message = send.message
        socket = self._socket
        if socket is None or not socket.may_continue():
            await self.close()
            socket = self._socket = await self._open(message, send.deadline)

        socket.reader.expect(message.method)
        socket.is_streaming = False
        socket.transport.write(_http.encode(message))
        try:
            while not (response := socket.reader.response(send.stream)):
                await socket.wait(min(message.silence, time_until(send.deadline)))
                if not time_until(send.deadline) and not socket.reader.is_complete:
                    raise TimeoutError("timed out")
        except OSError as error:
            raise Unanswered(error, is_broken=not isinstance(error, TimeoutError)) from None

        socket.is_streaming = send.stream
        self._silence = message.silence
        return response

    async def receive(self, deadline: float) -> bytes:
        """Returns the next part of a stream. It is empty if the stream has ended or failed, and at the deadline."""
        socket = self._socket
        if socket is None:
            return b""

        with suppress(OSError):
            while not socket.reader.unread and not socket.reader.is_complete:
                socket.transport.resume_reading()
                await socket.wait(min(self._silence, time_until(deadline)))
        return socket.reader.take()

    async def finish(self) -> None:
        """Gives up the rest of the response."""
        # After an early refusal, the rest of the request would precede the next one.
        socket = self._socket
        if socket and (socket.is_streaming or not socket.reader.is_complete or socket.transport.get_write_buffer_size()):
            await self.close()

    async def close(self) -> None:
        socket = self._socket
        self._socket = None
        if socket:
            socket.transport.abort()

    async def _open(self, message: Message, deadline: float) -> _Socket:
        address = message.address
        opening = asyncio.get_running_loop().create_connection(
            lambda: _Socket(self._direct.most_idle),
            address.host,
            address.port,
            ssl=self._direct.tls if address.is_tls else None,
            happy_eyeballs_delay=_STAGGER,
        )
        try:
            _, socket = await asyncio.wait_for(opening, min(message.patience, time_until(deadline)))
        except OSError as error:
            raise Unanswered(error, is_unsent=True) from None
        return socket


class HttpxConnection:
    def __init__(self, options: dict[str, Any]) -> None:
        self._client = httpx.AsyncClient(**options)
        self._response: httpx.Response | None = None
        self._chunks: AsyncIterator[bytes] | None = None

    async def send(self, send: Send) -> Response:
        try:
            async with asyncio.timeout(time_until(send.deadline) + _MARGIN):
                response = self._response = await self._client.send(_httpx.request(send.message), stream=True)
                note_socket(response.extensions.get("network_stream"))
                if not (send.stream and response.is_success):
                    return _httpx.response(send.message, response, await response.aread())
            self._chunks = response.aiter_bytes()
            return _httpx.response(send.message, response, b"")
        except OSError as error:
            # With asyncio, httpx lets errors of TLS through.
            raise Unanswered(error, is_broken=not isinstance(error, TimeoutError)) from None
        except httpx.RequestError as error:
            raise _httpx.unanswered(error) from None

    async def receive(self, deadline: float) -> bytes:
        with suppress(httpx.RequestError, OSError):
            async with asyncio.timeout(time_until(deadline)):
                return await anext(self._chunks, b"") if self._chunks else b""
        return b""

    async def finish(self) -> None:
        response = self._response
        self._response = self._chunks = None
        if response:
            await response.aclose()

    async def close(self) -> None:
        await self._client.aclose()


type Connection = DirectConnection | HttpxConnection


def connection(way: Direct | dict[str, Any]) -> Connection:
    return DirectConnection(way) if isinstance(way, Direct) else HttpxConnection(way)
