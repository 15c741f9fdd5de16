"""Errors across the control API: the same class and message on both sides, never a traceback."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from meshnode import errors
from meshnode.control.requests import Failure
from meshnode.errors import (
    BundleError,
    BusyError,
    CloseCode,
    IdentityError,
    InviteError,
    MeshError,
    NotFoundError,
    PairingError,
    ProtocolError,
    TransportError,
    UsageError,
)

STATUSES: Final[Mapping[type[MeshError], int]] = {
    NotFoundError: 404,
    UsageError: 400,
    InviteError: 400,
    PairingError: 400,
    BundleError: 400,
    IdentityError: 400,  # a key file that the request names
    BusyError: 409,
    TransportError: 503,
    MeshError: 500,
}
"""The HTTP status of each error class. Subclasses inherit it unless they are listed."""


REQUEST_ERRORS: Final[Mapping[int, type[MeshError]]] = {
    401: UsageError,  # no token, or a wrong one
    408: UsageError,  # the request took too long to arrive
    413: UsageError,  # it is too large
    415: UsageError,  # its Content-Type is not JSON
    503: BusyError,  # too many concurrent requests
}
"""The errors that can occur before a request reaches its operation."""


class RefusedError(Exception):
    def __init__(self, status: int, error: MeshError, headers: Mapping[str, str] | None = None) -> None:
        super().__init__(str(error))
        self.status = status
        self.error = error
        self.headers = headers or {}


def encode_error(error: MeshError) -> Failure:
    code = getattr(error, "code", None)
    return Failure(error=type(error).__name__, message=str(error), code=None if code is None else int(code))


def decode_error(failure: Failure) -> MeshError:
    """Rebuild an error from a response body. An unknown class becomes MeshError."""
    kind = getattr(errors, failure.error, None)
    if not (isinstance(kind, type) and issubclass(kind, MeshError)):
        return MeshError(failure.message)
    if issubclass(kind, ProtocolError | TransportError):  # these carry a connection's close code
        code = CloseCode(failure.code) if failure.code in set(CloseCode) else None
        return kind(failure.message) if code is None else kind(failure.message, code)
    return kind(failure.message)


def http_status(kind: type[MeshError]) -> int:
    """Return an error's HTTP status. Programs should use the error's name, which is more specific."""
    return next(STATUSES[base] for base in kind.__mro__ if base in STATUSES)
