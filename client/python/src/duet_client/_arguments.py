"""Checks arguments before anything is sent. A wrong type raises `TypeError`, and a wrong value `InvalidArgument`."""

import base64
import math
import numbers
import re
from collections.abc import Collection, Mapping
from typing import Any, SupportsIndex

from ._errors import invalid

Data = str | bytes | bytearray | memoryview
"""A key or a value. A string stands for its UTF-8."""
Text = str | dict[str, str]
"""A key or a value in JSON."""

_SPAN = re.compile(r"[0-9.]+|([0-9.]+(ms|s|m|h|d))+")
_PRINTABLE = re.compile(r"[!-~]+")


def to_bytes(data: Data, name: str = "value") -> bytes:
    if type(data) is bytes:
        return data
    if isinstance(data, str):
        return str.encode(data)
    if isinstance(data, bytes | bytearray | memoryview):
        return memoryview(data).tobytes()
    raise wrong_type(name, "str or bytes", data)


def to_key(key: Data, name: str = "key") -> bytes:
    if encoded := to_bytes(key, name):
        return encoded
    raise invalid(f"`{name}` must not be empty")


def to_text(data: Data, name: str = "value") -> Text:
    encoded = to_bytes(data, name)
    return encoded.decode() if isinstance(data, str) else {"base64": base64.b64encode(encoded).decode()}


def key_text(key: Data, name: str = "key") -> Text:
    to_key(key, name)
    return to_text(key)


def string(text: object, name: str) -> str:
    """Returns a plain string, also for the member of an enum."""
    if not isinstance(text, str):
        raise wrong_type(name, "str", text)
    return str.encode(text).decode()


def opaque(text: object, name: str) -> str:
    """Checks a text that a node has issued, such as a version or a cursor."""
    checked = string(text, name)
    if not _PRINTABLE.fullmatch(checked):
        raise invalid(f"`{name}` must be the unchanged text of an earlier answer")
    return checked


def flag(value: object, name: str) -> bool:
    if value not in (True, False, None):
        raise wrong_type(name, "True or False", value)
    return bool(value)


def integer(value: object, name: str, least: int = -(2**63), most: int = 2**63 - 1) -> int:
    if isinstance(value, bool) or not isinstance(value, SupportsIndex):
        raise wrong_type(name, "int", value)
    number = int(value)
    if not least <= number <= most:
        raise invalid(f"`{name}` must be from {least} to {most}, not {number}")
    return number


def seconds(value: object, name: str) -> float:
    """Checks a time to wait. A negative time is the rest of a deadline that has passed, and counts as 0."""
    if isinstance(value, bool) or not isinstance(value, numbers.Real):
        raise wrong_type(name, "a number of seconds", value)
    if math.isnan(value):
        raise invalid(f"`{name}` must be a number of seconds, not nan")
    return max(float(value), 0)


def positive_seconds(value: object, name: str) -> float:
    if checked := seconds(value, name):
        return checked
    raise invalid(f"`{name}` must be more than 0 seconds, not {value}")


def span(time: object, name: str, *words: str) -> str:
    """Returns a time in the form of the HTTP API. The `words` are allowed in its place."""
    if isinstance(time, str):
        if time in words or _SPAN.fullmatch(time):
            return string(time, name)
        raise invalid(f"`{name}` must be {' or '.join(['a number of seconds', *map(repr, words)])}, not {time!r}")

    checked = positive_seconds(time, name)
    if math.isinf(checked):
        raise invalid(f"`{name}` must be finite")
    return f"{math.ceil(checked * 1000)}ms"


def ttl_span(ttl: object, *words: str) -> str | None:
    return None if ttl is None else span(ttl, "ttl", "never", *words)


def exclusive(**options: object) -> None:
    """Refuses a call that gives more than one of these options."""
    given = [name for name, value in options.items() if value is not None and value is not False]
    if len(given) > 1:
        raise invalid(f"give either `{given[0]}` or `{given[1]}`, not both")


def known(options: Mapping[str, Any], names: Collection[str]) -> None:
    """Refuses options with other names."""
    for name in options:
        if name not in names:
            raise TypeError(f"this call has no option `{name}`; it takes: {', '.join(sorted(names))}")


def wrong_type(name: str, expected: str, value: object) -> TypeError:
    return TypeError(f"`{name}` must be {expected}, not {type(value).__name__}")
