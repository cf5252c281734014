"""The parts of clients and namespaces that do no input or output."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, Self

import httpx

from . import _environment
from ._arguments import exclusive, string
from ._nodes import Nodes
from ._pools import Direct, Pools
from ._session import Session
from ._target import Target
from ._tuning import Freshness, Tuning


class ClientBase[Http]:
    def __init__(
        self,
        addresses: str | Sequence[str],
        *,
        user: str | None = None,
        password: str | None = None,
        token: str | None = None,
        timeout: float = 15,
        headers: Mapping[str, str] | Sequence[tuple[str, str]] | None = None,
        **options: Any,
    ) -> None:
        """Creates a client, without a request.

        `addresses` are the URLs of some nodes, or of a proxy. A string can have several, with commas between them.
        With a password, the client logs in, and does so again when its token ends.
        `timeout` limits each call, with all its waits and retries. A node that is silent for a third of that time has failed.
        `headers` go with every request. Other options, such as `verify`, are those of httpx.
        """
        self._pools = Pools(self._connection, options)
        self._nodes = Nodes(addresses, user, password, token, timeout, httpx.Headers(headers), self._pools.limits.max_connections)

        # Each of these would replace the header `Authorization` of the others.
        credentials = {
            "token" if user is None else "user": user is not None or token is not None,
            "auth": options.get("auth"),
            "headers['Authorization']": "authorization" in dict(self._nodes.headers),
            "user:password@ in an address": any(address.has_user for address in self._nodes.addresses),
        }
        exclusive(**credentials)

    @classmethod
    def from_env(cls, **options: Any) -> Self:
        """Creates a client from the variables of `client.env`: `DUET_URLS`, `DUET_CACERT`, `DUET_CERT` and `DUET_KEY`.

        The options are those of the constructor, apart from `verify`.
        """
        return cls(_environment.addresses(), verify=_environment.tls(), **options)

    @staticmethod
    def _connection(way: Direct | dict[str, Any]) -> Http:
        raise NotImplementedError

    def _target(self, name: str) -> Target:
        namespace = self._nodes.namespace(name)
        return Target(self._nodes, namespace, namespace.default_session, Tuning(self._nodes.timeout), namespace.route)


class NamespaceBase[Http]:
    def __init__(self, pools: Pools[Http], target: Target) -> None:
        self._pools = pools
        self._target = target

    @property
    def session(self) -> str:
        """The session as text, for a cookie or another process."""
        return self._target.session.text()

    def new_session(self, text: str | None = None) -> Self:
        """Returns a handle with its own session, which is empty or continues a text. It costs no request and no connection."""
        session = Session(self._target.nodes.clock, "" if text is None else string(text, "text"))
        return type(self)(self._pools, replace(self._target, session=session, tuning=self._target.tuning.changed()))

    def resume(self, session: str) -> Self:
        """Returns a handle that continues the session of a text, like `new_session`."""
        return self.new_session(session)

    def tuned(self, *, freshness: Freshness | None = None, copies: int | None = None, timeout: float | None = None) -> Self:
        """Returns a handle in the same session with other choices. A choice that is not given stays as it is.

        `freshness` applies to reads. `copies` is the number of replicas for which an eventual write waits.
        """
        return type(self)(self._pools, replace(self._target, tuning=self._target.tuning.changed(freshness, copies, timeout)))

    @property
    def age(self) -> float:
        """The greatest age of this handle's answers so far: 0 if all were current, and infinite if one age was unknown."""
        return self._target.tuning.age
