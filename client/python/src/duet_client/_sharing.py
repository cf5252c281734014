"""Lets the gets or the puts of several tasks share a request. Each keeps its own result, its own error and its own timeout."""

import asyncio
from dataclasses import dataclass, replace
from typing import Any

from . import _keys, step
from ._arguments import Data, to_bytes, to_key
from ._asyncio_connections import Connection
from ._asyncio_runner import Runner
from ._batches import Batch
from ._effects import Operation, Signal
from ._errors import DuetError, OutcomeUnknown
from ._pools import Pools
from ._target import Target
from ._values import Entry, from_row
from .step import Step

_FEWEST = 4
_MOST = 128
"""Fewer calls are sent one by one, and more in several batches."""
_LARGE_BYTES = 16_384
"""A batch has its values in JSON, which is slow for large ones."""
_PUT_BYTES = 4096
"""A batch of such puts stays below 1 MB, which nginx takes by default."""
_GETS_ALONE = 1000
"""After a large value, this many gets share no request."""

type _Row = dict[str, Any]


@dataclass(slots=True)
class _Waiting:
    step: Step
    deadline: float
    row: asyncio.Future[_Row | DuetError | None]
    """The result of the batch. Without one, the call sends its own request."""
    batch_ended: Signal | None = None


class _Sharing:
    """The calls of one kind, of one handle and in one event loop."""

    def __init__(self, pools: Pools[Connection], target: Target) -> None:
        self.loop = asyncio.get_running_loop()
        self._pools = pools
        self._target = target
        self._under_way = 0
        self._waiting: list[_Waiting] = []
        self._batches: set[asyncio.Task[None]] = set()

    def _run(self, steps: list[Step], target: Target) -> Operation[list[_Row | None]]:
        raise NotImplementedError

    def _abandon(self, batch_ended: Signal) -> None:
        """Notes that a call was cancelled. Its batch continues for the other calls."""

    async def _join(self, own: Step) -> _Row | Target:
        """Returns the result of a step, or the target with which the call must send its own request."""
        call = _Waiting(own, self._target.ends(), self.loop.create_future())
        if not self._waiting:
            self.loop.call_soon(self._send)
        self._waiting.append(call)

        try:
            row = await call.row
        except asyncio.CancelledError:
            if call.batch_ended:
                self._abandon(call.batch_ended)
            raise
        if isinstance(row, DuetError):
            raise type(row)(*row.args)
        return replace(self._target, deadline=call.deadline) if row is None else row

    def _send(self) -> None:
        waiting = self._waiting
        self._waiting = []
        for start in range(0, len(waiting), _MOST):
            batch = self.loop.create_task(self._share(waiting[start : start + _MOST]), name="duet-batch")
            self._batches.add(batch)
            batch.add_done_callback(self._batches.discard)

    async def _share(self, calls: list[_Waiting]) -> None:
        # A call that was cancelled meanwhile must not write.
        calls = [call for call in calls if not call.row.done()]
        ended = Signal()
        for call in calls:
            call.batch_ended = ended

        rows: list[Any] = [OutcomeUnknown("outcome_unknown", "unknown", "the request was cancelled")] * len(calls)
        try:
            if len(calls) > 1:
                target = replace(self._target, deadline=calls[0].deadline)
                rows = await Runner(self._pools).run(self._run([call.step for call in calls], target))
            else:
                rows = []
        except RuntimeError:
            # The client was closed. Each call that still waits raises that error itself.
            rows = []
        except DuetError as error:
            # One call may be the cause, for example by a permission or by its size. Each call then finds its own answer.
            may_concern_one = error.kind == "caller" or error.code in ("corrupt", "quota_exceeded", "disk_full")
            rows = [] if may_concern_one else [error] * len(calls)
        finally:
            ended.set()
            for index, call in enumerate(calls):
                if not call.row.done():
                    call.row.set_result(rows[index] if index < len(rows) else None)


class SharedGets(_Sharing):
    """The gets without options."""

    _alone = 0

    async def get(self, key: Data) -> Entry | None:
        self._under_way += 1
        try:
            # A single task must not wait for others.
            is_shared = self._under_way >= _FEWEST and not self._alone
            found = await self._join(step.get(key)) if is_shared else self._target
            if isinstance(found, Target):
                entry = await Runner(self._pools).run(_keys.get(found, key))
            else:
                entry = from_row(found, to_key(key)) if "version" in found else None
        finally:
            self._under_way -= 1
        self._alone = _GETS_ALONE if entry and len(entry.value) > _LARGE_BYTES else max(self._alone - 1, 0)
        return entry

    def _run(self, steps: list[Step], target: Target) -> Operation[list[_Row | None]]:
        done = yield from Batch((), steps).send(target)
        # During an upgrade, a node of the last release leaves out some facts.
        return [row if "written_ms" in row or "version" not in row else None for row in done["results"]]


class SharedPuts(_Sharing):
    """The puts that have no option but a TTL.

    They share a batch only in a strong namespace: there it runs whole or not at all, and its version is that of each key.
    """

    def __init__(self, pools: Pools[Connection], target: Target) -> None:
        super().__init__(pools, target)
        self._keys: set[bytes] = set()

    async def put(self, key: Data, value: Data, ttl: float | None) -> str:
        key = to_key(key)
        encoded = to_bytes(value)
        self._under_way += 1
        try:
            # Two values of one key must not have the same version.
            may_share = self._target.namespace.writes.position and key not in self._keys
            found: _Row | Target = self._target
            if self._under_way >= _FEWEST and may_share and len(key) + len(encoded) <= _PUT_BYTES:
                own = step.put(key, value, ttl=ttl)
                self._keys.add(key)
                found = await self._join(own)
            if isinstance(found, Target):
                return await Runner(self._pools).run(_keys.put(found, key, encoded, ttl=ttl))
            return str(found["version"])
        finally:
            self._under_way -= 1

    def _abandon(self, batch_ended: Signal) -> None:
        self._target.namespace.writes.numbers.get().abandon(batch_ended)

    def _send(self) -> None:
        self._keys.clear()
        super()._send()

    def _run(self, steps: list[Step], target: Target) -> Operation[list[_Row | None]]:
        done = yield from Batch((), steps).send(target, needs_strong=True)
        return [done] * len(steps)
