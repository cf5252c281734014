"""The operations on single plain keys."""

import enum
import inspect
import json
import random
import time
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any, Final, Literal, TypedDict, Unpack

from ._arguments import Data, exclusive, flag, opaque, to_bytes, to_key, ttl_span, wrong_type
from ._effects import Await, Operation, pause
from ._errors import CompareFailed, DuetError
from ._exchange import Request, ignoring
from ._leases import LeaseBase, lease_id
from ._options import ReadOne, parameters
from ._target import Target
from ._values import Entry, version_of


class Delete(enum.Enum):
    """The type of `DELETE`."""

    DELETE = "delete"


DELETE: Final = Delete.DELETE
"""The result with which the function of an update deletes its key."""


class Put(TypedDict, total=False):
    ttl: float | Literal["keep"] | None
    lease: LeaseBase | str | None
    if_version: str | None
    if_absent: bool


def get(target: Target, key: Data, **read: Unpack[ReadOne]) -> Operation[Entry | None]:
    """Reads a plain key. Returns `None` if the key is absent."""
    return target.entry("keys/", key, parameters(read, ReadOne))


def get_json(target: Target, key: Data, **read: Unpack[ReadOne]) -> Operation[Any]:
    """Reads a value and decodes it as JSON. Returns `None` if the key is absent."""
    entry = yield from get(target, key, **read)
    return entry.json() if entry else None


def put(
    target: Target,
    key: Data,
    value: Data,
    *,
    ttl: float | Literal["keep"] | None = None,
    lease: LeaseBase | str | None = None,
    if_version: str | None = None,
    if_absent: bool = False,
) -> Operation[str]:
    """Writes a value, and returns its version. If a condition fails, it raises `CompareFailed`."""
    exclusive(ttl=ttl, lease=lease)
    query = {"ttl": ttl_span(ttl, "keep"), "lease": lease_id(lease)}
    response = yield from target.write("PUT", "keys/", key, query, value, headers=condition(if_version, if_absent))
    return version_of(response)


def put_json(target: Target, key: Data, value: object, **options: Unpack[Put]) -> Operation[str]:
    """Writes a value as JSON, with the options of `put`."""
    return put(target, key, encode_json(value), **options)


def delete(target: Target, key: Data, *, if_version: str | None = None) -> Operation[None]:
    """Deletes a key of any type."""
    yield from target.write("DELETE", "keys/", key, {}, headers=condition(if_version))


def expire(target: Target, key: Data, ttl: float | None) -> Operation[bool]:
    """Sets the TTL of a key of any type, and returns whether the key exists. With `None`, the key stays."""
    written = target.write("PATCH", "keys/", key, {"ttl": ttl_span(ttl) or "never"}, repeat="never")
    return (yield from ignoring("not_found", written)) is not None


def revision(target: Target) -> Operation[int]:
    """Returns the present revision of a strong namespace."""
    response = yield from target.send(Request("GET", "revision"))
    return int(response.json()["revision"])


def update[Updated: Data | Delete](
    target: Target, key: Data, function: Callable[[Entry | None], Awaitable[Updated] | Updated]
) -> Operation[Updated]:
    """Replaces a value by the result of a function, atomically, and returns that result. It needs a strong namespace.

    The function gets the entry or `None`, and returns `DELETE` to delete the key. The key keeps its TTL or its lease.
    If another client writes first, the function runs again. If that continues until the timeout, it raises `CompareFailed`.
    """
    return _update(target, key, function, lambda entry: entry, to_bytes)


def update_json(target: Target, key: Data, function: Callable[[Any], Any]) -> Operation[Any]:
    """Works like `update`, but the function gets and returns decoded JSON."""
    return _update(target, key, function, Entry.json, encode_json)


def condition(version: str | None, absent: bool = False) -> dict[str, str]:
    """Returns the headers of a conditional write."""
    exclusive(if_version=version, if_absent=flag(absent, "if_absent"))
    if version is not None:
        return {"if-match": f'"{opaque(version, "if_version")}"'}
    return {"if-none-match": "*"} if absent else {}


def _update(
    target: Target, key: Data, function: Callable[[Any], Any], decode: Callable[[Entry], object], encode: Callable[[Any], bytes]
) -> Operation[Any]:
    if not callable(function):
        raise wrong_type("function", "callable", function)

    key = to_key(key)
    # A comparison with an old answer could only fail.
    target = replace(target.with_deadline(), tuning=target.tuning.changed(freshness="default"))
    backoff = 0.005
    conflict = None
    while True:
        try:
            entry = yield from get(target, key)
        except DuetError as error:
            raise _reason(error, conflict) from None

        value = function(decode(entry) if entry else None)
        if inspect.isawaitable(value):
            value = yield Await(value)
        if value is None:
            raise TypeError("the function of an update has returned None; return the new value, or DELETE")

        try:
            yield from _swap(target, key, entry, None if value is DELETE else encode(value))
            return value
        except CompareFailed as error:
            conflict = error
        except DuetError as error:
            raise _reason(error, conflict) from None

        yield pause(min(random.uniform(0, backoff), target.ends() - time.monotonic()))
        backoff = min(2 * backoff, 0.25)


def _swap(target: Target, key: bytes, entry: Entry | None, value: bytes | None) -> Operation[None]:
    if entry and value is not None:
        yield from put(target, key, value, ttl="keep", if_version=entry.version)
    elif entry:
        yield from delete(target, key, if_version=entry.version)
    elif value is not None:
        yield from put(target, key, value, if_absent=True)


def _reason(error: DuetError, conflict: CompareFailed | None) -> DuetError:
    """Blames the other writers if their conflicts have used up the time."""
    return conflict if conflict and error.code == "timed_out" else error


def encode_json(value: object) -> bytes:
    return json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode()
