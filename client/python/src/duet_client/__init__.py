"""A client for the HTTP API of Duet. The manual is docs/languages.md. All times are in seconds.

`Client` blocks, and can be shared by threads and forked processes.
`duet_client.aio.Client` has the same methods for asyncio.
"""

from . import step, when
from ._arguments import Data
from ._blocking import Client, Lease, Lock, Mirror, Namespace, Watch
from ._deferred import Deferred, DeferredWrite, DeferredWrites, Fate
from ._errors import CompareFailed, DuetError, ForkError, InvalidArgument, OutcomeUnknown
from ._keys import DELETE, Delete
from ._tuning import Freshness
from ._values import (
    BatchResult,
    Conflict,
    Conflicts,
    ConflictWrite,
    Entry,
    Event,
    Holder,
    Mode,
    NamespaceInfo,
    StepResult,
    Window,
)
lazy from . import aio

__all__ = [
    "DELETE",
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
    "Delete",
    "DuetError",
    "Entry",
    "Event",
    "Fate",
    "ForkError",
    "Freshness",
    "Holder",
    "InvalidArgument",
    "Lease",
    "Lock",
    "Mirror",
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
