"""The guarantees that a handle has chosen for its requests, and the age of its answers."""

import math
from dataclasses import dataclass
from typing import Literal

import httpx

from ._values import span

Freshness = float | Literal["default", "quorum", "if-possible"]
"""A number is the greatest age of an answer."""


@dataclass
class Tuning:
    freshness: Freshness | None = None
    copies: int | None = None
    age: float = 0

    def query(self, method: str, path: str) -> dict[str, object]:
        """Returns the parameters for a route."""
        reads = path == "batch" or (method == "GET" and path.startswith(("keys", "elements", "counters", "sets", "maps")))
        return {"freshness": span(self.freshness) if reads else None, "copies": None if method == "GET" else self.copies}

    def note(self, response: httpx.Response) -> None:
        text = response.headers.get("duet-age-ms", "0")
        self.age = max(self.age, int(text) / 1000 if text.isdigit() else math.inf)
