"""Lets the gets of several tasks share a request. Each keeps its own result, its own error and its own timeout."""

import asyncio
from dataclasses import dataclass, replace
from typing import Any

from . import _keys, step
from ._arguments import Data, to_key
from ._asyncio_connections import Connection
from ._asyncio_runner import Runner
from ._batches import Batch
from ._errors import DuetError
from ._pools import Pools
from ._target import Target
from ._values import Entry, from_row

_FEWEST = 4
_MOST = 128
"""Fewer gets are sent one by one, and more in several batches."""
_LARGE_BYTES = 16_384
_GETS_ALONE = 1000
"""A batch has its values in JSON, which is slow for large ones. So after a large value, this many gets share no request."""


@dataclass(slots=True)
class _Get:
    key: bytes
    deadline: float
    row: asyncio.Future[dict[str, Any] | DuetError | None]
    """The result of the batch. Without one, the get sends its own request."""


class SharedGets:
    """The gets without options of one handle in one event loop."""

    def __init__(self, pools: Pools[Connection], target: Target) -> None:
        self.loop = asyncio.get_running_loop()
        self._pools = pools
        self._target = target
        self._under_way = 0
        self._alone = 0
        self._waiting: list[_Get] = []
        self._batches: set[asyncio.Task[None]] = set()

    async def get(self, key: Data) -> Entry | None:
        self._under_way += 1
        try:
            # A single task must not wait for others.
            is_shared = self._under_way >= _FEWEST and not self._alone
            entry = await (self._get_shared(key) if is_shared else Runner(self._pools).run(_keys.get(self._target, key)))
        finally:
            self._under_way -= 1
        self._alone = _GETS_ALONE if entry and len(entry.value) > _LARGE_BYTES else max(self._alone - 1, 0)
        return entry

    async def _get_shared(self, key: Data) -> Entry | None:
        get = _Get(to_key(key), self._target.ends(), self.loop.create_future())
        if not self._waiting:
            self.loop.call_soon(self._send)
        self._waiting.append(get)

        row = await get.row
        if isinstance(row, DuetError):
            raise type(row)(*row.args)
        if row is None:
            return await Runner(self._pools).run(_keys.get(replace(self._target, deadline=get.deadline), key))
        return from_row(row, get.key) if "version" in row else None

    def _send(self) -> None:
        waiting = self._waiting
        self._waiting = []
        for start in range(0, len(waiting), _MOST):
            batch = self.loop.create_task(self._share(waiting[start : start + _MOST]), name="duet-gets")
            self._batches.add(batch)
            batch.add_done_callback(self._batches.discard)

    async def _share(self, gets: list[_Get]) -> None:
        rows: list[dict[str, Any] | DuetError | None] = [None] * len(gets)
        try:
            if len(gets) > 1:
                batch = Batch((), [step.get(get.key) for get in gets])
                done = await Runner(self._pools).run(batch.send(replace(self._target, deadline=gets[0].deadline)))
                # During an upgrade, a node of the last release leaves out some facts.
                rows = [row if "written_ms" in row or "version" not in row else None for row in done["results"]]
        except RuntimeError:
            # The client was closed. Each get that still waits raises that error itself.
            pass
        except DuetError as error:
            # One key may be the cause, for example by a permission or by its size. Each get then finds its own answer.
            if error.kind != "caller" and error.code != "corrupt":
                rows = [error] * len(gets)
        finally:
            for index, get in enumerate(gets):
                if not get.row.done():
                    get.row.set_result(rows[index] if index < len(rows) else None)
