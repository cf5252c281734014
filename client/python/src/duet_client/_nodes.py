"""The state that the calls of a client share.

Namespaces share the login, the clock, and the knowledge of unreachable nodes. Everything at which a call can wait belongs to
one namespace, so a namespace without a quorum delays no other.
"""

import re
from collections.abc import Sequence
from typing import Literal, get_args
from urllib.parse import quote

import httpx

from ._arguments import integer, opaque, positive_seconds, string
from ._errors import invalid
from ._forks import PerProcess
from ._messages import Address
from ._session import Session
from ._slots import Slots
from ._unsettled import Clock
from ._values import to_json
from ._writes import Writes

Queue = Literal["first", "retry", "local"]
"""A group of requests with its own slots. Retries do not delay first attempts, and neither delays requests without a quorum."""

_SLOTS = 64
_OWN_HEADERS = re.compile(r"duet-.*|if-.*|content-(length|encoding|range)|transfer-encoding|idempotency-key|last-event-id")
_HEADER_NAME = re.compile(r"[a-z0-9!#$%&'*+.^_`|~-]+")


class Nodes:
    """The addresses of a cluster, and the user. A node is an index into the addresses."""

    def __init__(
        self,
        addresses: str | Sequence[str],
        user: str | None,
        password: str | None,
        token: str | None,
        timeout: float,
        headers: httpx.Headers,
        max_connections: int | None,
    ) -> None:
        listed = addresses.split(",") if isinstance(addresses, str) else addresses
        self.addresses = [Address(string(address, "addresses")) for address in listed]
        if not self.addresses:
            raise invalid("a client needs addresses such as http://127.0.0.1:7480")
        if (user is None) != (password is None) or token == "":
            raise invalid("give both a user and a password, or a token that is not empty")
        _check_headers(headers)

        self.login = None if user is None else to_json({"user": string(user, "user"), "password": string(password, "password")})
        self.login_ends = 0.0
        """The time until which other calls wait for the login that is under way."""
        self.token = None if token is None else opaque(token, "token")
        self.timeout = positive_seconds(timeout, "timeout")
        self.headers = headers.multi_items()
        self.clock = Clock()
        self.ids: dict[int, str] = {}
        """The id of the node that has last answered at each address."""
        self.route = Route(self)
        """The route of the requests that concern no namespace's data."""
        self._max_connections = None if max_connections is None else integer(max_connections, "max_connections", 1)
        self._namespaces: dict[str, SharedNamespace] = {}
        self._unreachable: set[int] = set()
        self._last_reached = 0

    def namespace(self, name: str) -> SharedNamespace:
        path = path_of(name)
        return self._namespaces.get(path) or self._namespaces.setdefault(path, SharedNamespace(self, path, self._max_connections))

    def after(self, node: int) -> int:
        return (node + 1) % len(self.addresses)

    def reached(self, node: int) -> None:
        self._unreachable.discard(node)
        self._last_reached = node

    def missed(self, node: int) -> None:
        self._unreachable.add(node)

    def prefer_reachable(self, node: int) -> int:
        """Returns this node, unless it is unreachable and another node is known to answer."""
        if node in self._unreachable and self._last_reached not in self._unreachable:
            return self._last_reached
        return node


class Route:
    """The node that the calls of one namespace, or of one watch, try first."""

    def __init__(self, nodes: Nodes, node: int = 0) -> None:
        self._nodes = nodes
        self.node = node
        self.has_bad_gateway = False
        """Whether the last answer came from a proxy that has reached no node."""

    def first(self) -> int:
        self.node = self._nodes.prefer_reachable(self.node)
        return self.node

    def avoid(self, node: int) -> None:
        if self.node == node:
            self.node = self._nodes.after(node)


class SharedNamespace:
    """The state that all handles and sessions of one namespace share."""

    def __init__(self, nodes: Nodes, path: str, max_connections: int | None) -> None:
        self.path = path
        self.route = Route(nodes)
        self.writes = Writes()
        self.default_session = Session(nodes.clock)
        self.slots = PerProcess(lambda: _slots(max_connections))


def path_of(namespace: str) -> str:
    if string(namespace, "name") in ("", ".", ".."):
        raise invalid(f"a URL cannot name the namespace {namespace!r}")
    return f"/v1/ns/{quote(namespace, safe='')}"


def _slots(max_connections: int | None) -> dict[Queue, Slots]:
    if max_connections:
        return dict.fromkeys(get_args(Queue), Slots(max_connections))
    return {queue: Slots(_SLOTS) for queue in get_args(Queue)}


def _check_headers(headers: httpx.Headers) -> None:
    for name, value in headers.multi_items():
        if _OWN_HEADERS.fullmatch(name):
            raise invalid(f"the header {name} would change the meaning of requests; remove it from `headers`")
        if not _HEADER_NAME.fullmatch(name) or not value.isprintable() or value != value.strip():
            raise invalid(f"the header {name!r} has characters that HTTP does not allow")
