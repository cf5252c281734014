"""The operations that read many entries, one page after another."""

from collections.abc import Callable
from typing import Any, Unpack

from ._arguments import Data, to_key
from ._effects import Operation
from ._exchange import Request
from ._options import Count, Elements, Paging, ReadMany, Scan, parameters
from ._target import Target
from ._values import Entry, from_row, from_text

type Pages[T] = Callable[[str | None], Operation[tuple[list[T], str | None]]]
"""Takes a cursor, and returns a page with the next cursor."""
_PAGE_SIZE = 1000


def scan(target: Target, **options: Unpack[Scan]) -> Pages[Entry]:
    """Lists keys in order."""
    return _pages(target, "keys", target.tuning.for_read({"typed": True, **parameters(options, Scan)}), from_row)


def count(target: Target, prefix: Data | None = None, **options: Unpack[Count]) -> Operation[int]:
    """Counts keys, without fetching them."""
    query = {"typed": True, **parameters(options, Count, prefix=prefix)}
    target = target.with_deadline()
    total = 0
    while True:
        page = (yield from target.read("count", query)).json()
        total += int(page["count"])
        if page["next"] is None:
            return total
        query["cursor"] = page["next"]


def elements(target: Target, *, key: Data | None = None, **options: Unpack[Elements]) -> Pages[Entry]:
    """Lists counters, members and fields in order."""
    return _pages(target, "elements", target.tuning.for_read(parameters(options, Elements, key=key)), from_row)


def members(target: Target, key: Data, **options: Unpack[ReadMany]) -> Pages[bytes]:
    """Lists the members of a set in order."""
    query = target.tuning.for_read(parameters(options, ReadMany, key=to_key(key)))
    return _pages(target, "sets/", query, lambda row: from_text(row["member"]))


def fields(target: Target, key: Data, **options: Unpack[ReadMany]) -> Pages[Entry]:
    """Lists the fields of a map in order."""
    query = target.tuning.for_read(parameters(options, ReadMany, key=to_key(key)))
    return _pages(target, "maps/", query, from_row)


def history(target: Target, key: Data, **options: Unpack[Paging]) -> Pages[Entry]:
    """Lists the values of a key that the namespace has kept, the newest first."""
    return _pages(target, "history/", parameters(options, Paging, key=to_key(key)), from_row)


def _pages[T](target: Target, path: str, query: dict[str, Any], convert: Callable[[Any], T]) -> Pages[T]:
    remaining: int | None = query.pop("limit", None)
    page_size: int | None = query.pop("page_size", None)

    def page(cursor: str | None) -> Operation[tuple[list[T], str | None]]:
        nonlocal remaining
        if remaining == 0:
            return [], None

        size = page_size if remaining is None else min(remaining, page_size or _PAGE_SIZE)
        found = (yield from target.send(Request("GET", path, {**query, "limit": size, "cursor": cursor}))).json()
        rows = found["entries"][:remaining]
        if remaining is not None:
            remaining -= len(rows)
        return [convert(row) for row in rows], found["next"]

    return page
