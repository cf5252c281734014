"""A client for the HTTP API of Duet. The manual is docs/languages.md. All times are in seconds.

`Client` blocks, and can be shared by threads and forked processes.
`duet_client.aio.Client` has the same methods for asyncio.
"""

from . import aio, step, when
from ._blocking import Client, Lease, Lock, Namespace, Watch
from ._deferred import Deferred, DeferredWrite, DeferredWrites
from ._errors import CompareFailed, DuetError, ForkError, OutcomeUnknown
from ._tuning import Freshness
from ._values import (
    BatchResult,
    Conflict,
    Conflicts,
    ConflictWrite,
    Data,
    Entry,
    Event,
    Holder,
    Mode,
    NamespaceInfo,
    StepResult,
    Window,
)

__all__ = [
    "BatchResult",
    "Client",
    "CompareFailed",
    "Conflict",
    "ConflictWrite",
    "Conflicts",
    "Data",
    "Deferred",
    "DeferredWrite",
    "DeferredWrites",
    "DuetError",
    "Entry",
    "Event",
    "ForkError",
    "Freshness",
    "Holder",
    "Lease",
    "Lock",
    "Mode",
    "Namespace",
    "NamespaceInfo",
    "OutcomeUnknown",
    "StepResult",
    "Watch",
    "Window",
    "aio",
    "step",
    "when",
]
