"""The connections of a client."""

from collections.abc import Callable
from typing import Any, Generic, TypeVar

import httpx

from ._exchange import LIMITS
from ._forks import Owner, PerProcess, protect

Http = TypeVar("Http", bound=httpx.Client | httpx.AsyncClient)


class Pools(Generic[Http]):
    """One pool of connections for each process that uses a client."""

    def __init__(self, kind: Callable[..., Http], options: dict[str, Any]) -> None:
        self._first_user: Owner | None = None
        transports = [options.get("transport"), *(options.get("mounts") or {}).values()]

        def create() -> Http:
            # The transport of a user cannot be copied. It has no connections until its first request.
            if self._first_user and any(transport is not None for transport in transports):
                self._first_user.check("a client with `transport` or `mounts`", "create both in this process")
            pool = kind(**{"limits": LIMITS, **options})
            protect(pool)
            return pool

        self._pools = PerProcess(create)
        self._is_closed = False
        # Invalid options fail here, and not at the first request.
        self._pools.get()

    def get(self) -> Http:
        """Returns the pool of this process."""
        if self._is_closed:
            # The error of httpx, also for a child that has no pool yet.
            raise RuntimeError("Cannot send a request, as the client has been closed.")
        self._first_user = self._first_user or Owner()
        return self._pools.get()

    def close(self) -> Http | None:
        """Refuses further requests. Returns the pool of this process, which the caller must close."""
        self._is_closed = True
        return self._pools.existing()
