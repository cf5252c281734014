"""Requests and responses, as the operations and the connections pass them to each other."""

import json
from dataclasses import dataclass, field
from typing import Any

import httpx

from ._errors import invalid


class Address:
    """The URL of a node or a proxy."""

    def __init__(self, text: str) -> None:
        self.text = text.strip().rstrip("/")
        try:
            url = httpx.URL(self.text)
        except httpx.InvalidURL as error:
            raise invalid(f"an address is not a URL: {error}") from None
        if url.scheme not in ("http", "https") or not url.host or (url.port or 0) > 65535 or "?" in text or "#" in text:
            raise invalid("a client needs addresses such as http://127.0.0.1:7480")

        self.is_tls = url.scheme == "https"
        self.host = url.raw_host.decode()
        self.port = url.port or (443 if self.is_tls else 80)
        self.authority = url.netloc.decode()
        self.origin = f"{url.scheme}://{self.authority}"
        self.prefix = url.raw_path.decode().rstrip("/")
        self.has_user = bool(url.userinfo)


@dataclass(slots=True)
class Message:
    """One attempt of a request."""

    method: str
    address: Address
    target: str
    """The path and the query, with their escapes."""
    headers: list[tuple[str, str]]
    body: bytes
    patience: float
    """The time for connecting, and for each write."""
    silence: float
    """The time for each read."""


@dataclass(slots=True)
class Response:
    status: int
    headers: dict[str, str] = field(default_factory=dict)
    """The names are in lower case."""
    content: bytes = b""
    has_other_method: bool = False
    """Whether a redirect has turned the request into a GET."""

    @property
    def is_success(self) -> bool:
        return 200 <= self.status < 300

    def json(self) -> Any:
        return json.loads(self.content)


class Unanswered(Exception):
    """A request that has got no complete response."""

    def __init__(self, cause: BaseException, *, is_unsent: bool = False, is_broken: bool = False) -> None:
        super().__init__(repr(cause))
        self.is_unsent = is_unsent
        """Whether the server has certainly not seen the request."""
        self.is_broken = is_broken
        """Whether the server has ended the connection."""
