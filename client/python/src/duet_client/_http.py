"""HTTP/1.1 on a direct connection, without input or output. llhttp reads the responses."""

import select
import time
from collections.abc import Callable
from functools import partial
from typing import Any

import httptools

from ._messages import Message, Response


def encode(message: Message) -> bytes:
    """Returns the bytes of a request. Its parts were checked when they were given."""
    method = message.method
    address = message.address
    lines = "".join([f"{name}: {value}\r\n" for name, value in message.headers])
    if "\nhost: " not in f"\n{lines}":
        lines += f"host: {address.authority}\r\n"
    if message.body or method in ("POST", "PUT", "PATCH"):
        lines += f"content-length: {len(message.body)}\r\n"
    return f"{method} {address.prefix}{message.target} HTTP/1.1\r\n{lines}\r\n".encode() + message.body


class Reader:
    """The responses of one connection. Its methods that begin with `on` are called by the parser."""

    def __init__(self, most_idle: float | None) -> None:
        self._fields: dict[bytes, bytes] = {}
        # A method in Python for each header would take a fifth of the time of a get. No header that a call reads comes twice.
        self.on_header = self._fields.__setitem__
        self._parser = httptools.HttpResponseParser(self)
        self._most_idle = most_idle
        self._idle_since = 0.0
        self._is_readable: Callable[[], object] | None = None
        self._may_continue = False
        self._is_head = False
        self._headers: dict[str, str] = {}
        self._status = 0
        self._parts: list[bytes] = []
        self.unread = 0
        """The bytes of the body that `take` would return."""
        self.is_complete = False

    def expect(self, method: str) -> None:
        """Prepares for the response to a new request."""
        self._is_head = method == "HEAD"
        self._status = 0
        self.is_complete = False

    def feed(self, data: bytes) -> None:
        """Reads the next bytes. Empty ones mean that the server has closed the connection."""
        if data:
            try:
                self._parser.feed_data(data)
            except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
                self._may_continue = False
                raise ConnectionError(f"the answer is no HTTP: {error.__context__ or error}") from None
            return

        self._may_continue = False
        # A body without a length ends with its connection.
        self.is_complete |= bool(self._status) and self._headers.keys().isdisjoint(["content-length", "transfer-encoding"])
        if not self.is_complete:
            raise ConnectionError("the server has closed the connection without a complete answer")

    def response(self, streams: bool) -> Response | None:
        """Returns the response once it has arrived. That of a successful stream has no body."""
        if streams and 200 <= self._status < 300:
            return Response(self._status, self._headers)
        return Response(self._status, self._headers, self.take()) if self.is_complete else None

    def take(self) -> bytes:
        """Returns the part of the body that has arrived since the last call."""
        body = b"".join(self._parts)
        self._parts.clear()
        self.unread = 0
        return body

    def may_continue(self, socket: Any) -> bool:
        """Returns whether the connection can take another request. On a closed one, a write would end unknown."""
        self._is_readable = self._is_readable or _readiness(socket)
        is_fresh = self._most_idle is None or time.monotonic() < self._idle_since + self._most_idle
        return self.is_complete and self._may_continue and not self.unread and is_fresh and not self._is_readable()

    def on_message_begin(self) -> None:
        if self.is_complete:
            raise ConnectionError("there are two answers to one request")
        self._fields.clear()

    def on_headers_complete(self) -> None:
        status = self._parser.get_status_code()
        if status < 200:
            return

        names = b"\n".join(self._fields).lower().decode().split("\n")
        values = b"\n".join(self._fields.values()).decode("latin-1").split("\n")
        self._headers = dict(zip(names, values, strict=True))
        self._status = status
        # The parser cannot know that the answer to a HEAD has no body.
        self._may_continue = self._parser.should_keep_alive() and not self._is_head
        self.is_complete = self._is_head

    def on_body(self, part: bytes) -> None:
        self._parts.append(part)
        self.unread += len(part)

    def on_message_complete(self) -> None:
        self.is_complete = bool(self._status)
        self._idle_since = time.monotonic()


def _readiness(socket: Any) -> Callable[[], object]:
    """Returns a function whose result is true if the socket has something to read."""
    # `select` refuses descriptors above 1023, and Windows has no `poll`.
    if not hasattr(select, "poll"):
        return lambda: select.select([socket], [], [], 0)[0]
    poll = select.poll()
    poll.register(socket, select.POLLIN)
    return partial(poll.poll, 0)
