"""The options of reads, lists and watches, and the parameters that they become."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, TypedDict

from ._arguments import Data, exclusive, flag, integer, known, to_bytes, to_key


class Read(TypedDict, total=False):
    revision: int
    local: bool


class ReadOne(Read, total=False):
    deferred: bool
    """Whether to read the copy of one node, together with the writes that wait there."""


class Bounds(TypedDict, total=False):
    start: Data
    end: Data
    """The first key after the range."""


class Range(Bounds, total=False):
    prefix: Data


class Paging(TypedDict, total=False):
    limit: int | None
    """The most entries of the whole list."""
    page_size: int
    """The most entries of one request."""
    page: int
    """Another name for `page_size`."""


class Count(Bounds, ReadOne, total=False):
    typed: bool
    """Whether counters, sets and maps count, too. By default, they do."""


class ReadMany(ReadOne, Paging):
    pass


class Elements(Range, ReadMany, total=False):
    keys_only: bool


class Scan(Elements, total=False):
    reverse: bool
    typed: bool
    """Whether to list counters, sets and maps, too, each with its first element. By default, they are."""
    after: Data | None
    """The list begins behind this key, in its own direction."""
    folders: bool
    """Whether keys with a further slash after the prefix collapse into entries of the type `folder`."""


class Watching(Range, total=False):
    key: Data
    present: bool
    previous: bool
    local: bool
    """Whether a node that is cut off may serve the watch."""
    deferred: bool
    """Whether to follow the copy of one node, together with the writes that wait there."""


_CHECKS: dict[str, Callable[[Any, str], object]] = {
    "key": to_key,
    **dict.fromkeys(["prefix", "start", "end", "after"], to_bytes),
    **dict.fromkeys(["local", "deferred", "keys_only", "reverse", "folders", "present", "previous", "typed"], flag),
    **dict.fromkeys(["revision", "limit"], partial(integer, least=0, most=2**64 - 1)),
    **dict.fromkeys(["page", "page_size"], partial(integer, least=1)),
}
_EXCLUSIVE = [
    ("key", "prefix", "start"),
    ("key", "prefix", "end"),
    ("folders", "start"),
    ("folders", "end"),
    ("page", "page_size"),
    ("revision", "deferred"),
]
_RENAMED = {"start": "from", "end": "to", "page": "page_size"}


def parameters(options: Mapping[str, object], kind: type, **more: object) -> dict[str, Any]:
    """Checks options against one of the classes above. Returns them together with `more`, without those that are `None`."""
    if not options and not more:
        return {}

    known(options, kind.__annotations__)
    given = {name: _CHECKS[name](value, name) for name, value in {**options, **more}.items() if value is not None}
    for names in _EXCLUSIVE:
        exclusive(**{name: given.get(name) for name in names})
    return {_RENAMED.get(name, name): value for name, value in given.items()}
