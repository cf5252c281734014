"""The errors of requests."""

import json
from http import HTTPStatus
from typing import Literal

Kind = Literal["retry", "caller", "fatal", "unknown"]


class DuetError(Exception):
    """A request that has failed. `code` is a name for programs, such as `no_quorum`."""

    def __init__(self, code: str, kind: Kind, message: str) -> None:
        super().__init__(code, kind, message)
        self.code = code
        self.kind = kind

    def __str__(self) -> str:
        return str(self.args[2])

    @property
    def is_passing(self) -> bool:
        """Whether the cause can end by itself."""
        return self.kind in ("retry", "unknown")


class CompareFailed(DuetError):
    """The key does not have the expected version. Nothing was written."""


class OutcomeUnknown(DuetError):
    """The write may have run. After every other error, it has not."""


class ForkError(DuetError):
    """A forked child has used a watch, lease, lock or transport of its parent. The code is `forked`."""


class InvalidArgument(DuetError, ValueError):
    """An argument has a wrong value, or contradicts another one. Nothing was sent. The code is `invalid_request`."""


def invalid(message: str) -> InvalidArgument:
    return InvalidArgument("invalid_request", "caller", message)


def timed_out(reason: str) -> DuetError:
    return DuetError("timed_out", "retry", f"the call has reached its timeout: {reason}")


def problem(status: int, body: bytes) -> DuetError:
    """Reads the body of an error. One without a code comes from a proxy, or from a limit of the server."""
    try:
        details = json.loads(body)
        error = CompareFailed if details["code"] == "compare_failed" else DuetError
        return error(details["code"], details["class"], details["detail"])
    except ValueError, LookupError, TypeError:
        kind: Kind = "unknown" if status >= 500 else "caller"
        if status in (HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS):
            kind = "retry"
        return DuetError("http_error", kind, f"the server has answered with the status {status}")
