"""The request and error bodies of the control API.

Request structs are derived from the operations' signatures. An error has the same class and message on both sides, and
never a traceback.
"""

import inspect
from collections.abc import Callable, Mapping, Sequence
from functools import cache, reduce
from operator import or_
from types import GenericAlias, UnionType
from typing import Annotated, Any, Final, cast, get_args, get_origin, get_type_hints

import msgspec

from meshnode import errors
from meshnode.api.json_values import to_json
from meshnode.api.operation import Operation
from meshnode.api.views.common import Values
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

API = "/v1"
BODY_BYTES = 64 * 1024 * 1024  # per request; guards against a faulty program of the same user
WAIT_SLICE_S = 5.0  # longest wait in one request, which bounds the time spent on a client that has disconnected

_Int64 = Annotated[int, msgspec.Meta(ge=-(2**63), le=2**63 - 1)]
_FileName = Annotated[str, msgspec.Meta(pattern=r"^[^\u0000]+$", max_length=4096)]

_FIELD_TYPES: Final[Mapping[str, Any]] = {
    "file": _FileName,
    "companions": list[_FileName],
    "profile": _FileName,
    "recovery": _FileName,  # a path, so that the key itself never crosses this API
    "ttl_ms": Annotated[int, msgspec.Meta(ge=0, le=2**53)],  # the expiry time must fit SQLite's integers
    "limit": int,  # clamped instead of rejected
    "setting": str,  # `set_policy` gives better errors for these two
    "value": Any,
}
"""The parameters whose JSON type differs from their annotation."""

# The published /v1 schemas depart from the signatures in these places. A new operation needs no entry.
_FIELD_NAMES: Final = {"invite_id": "id", "conflict_id": "id"}
_STRUCT_NAMES: Final = {
    **dict.fromkeys(["get", "explain", "remove"], "RowKey"),
    **dict.fromkeys(["compact", "digest"], "SomeTable"),
    **dict.fromkeys(["sync_state", "frontier"], "SomePeer"),
    "rehydrate": "TableName",
    "follow_notices": "Notices",
    "acknowledge_conflict": "OneConflict",
}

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


class Arguments(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The base class of all request structs."""


class Pong(msgspec.Struct, frozen=True, kw_only=True):
    """The response to `ping` and `stop`."""

    version: str = ""  # of the node's meshnode


class Failure(msgspec.Struct, frozen=True, kw_only=True):
    """An error, as a response body or as the last line of a stream."""

    error: str  # a class name from `meshnode.errors`
    message: str  # the details, for a programmer; its wording may change
    text: str = MeshError.text  # for an application's user; its wording may change
    code: int | None = None  # the close code, if the error concerns a peer connection (protocol §7)


def request_struct(operation: Operation) -> type[Arguments]:
    """Return the struct that validates an operation's JSON arguments. Callbacks are left out."""
    hints = get_type_hints(operation.declaration, include_extras=True)
    fields = []
    for name, parameter in inspect.signature(operation.declaration).parameters.items():
        if name == "self" or any(get_origin(part) is Callable for part in get_args(hints[name])):
            continue
        required = parameter.default is parameter.empty
        # In JSON, a row's key always names its columns.
        replacement = Values if (name, hints[name]) == ("key", Any) else _FIELD_TYPES.get(name)
        kind: Any = replacement or _json_type(hints[name])
        if replacement and parameter.default is None:
            kind |= None
        fields.append((name, kind, msgspec.NODEFAULT if required else parameter.default))
    title = _STRUCT_NAMES.get(operation.name, operation.name.title().replace("_", ""))
    return _define_struct(title if fields else "NoArguments", tuple(fields))


def request_body(operation: Operation, *args: Any, **kwargs: Any) -> bytes:
    """Encode the arguments of a call. None is omitted, unless the default is UNSET: then None is sent as null."""
    bound = inspect.signature(operation.declaration).bind(None, *args, **kwargs)  # None stands for `self`
    bound.apply_defaults()
    fields = {}
    for name, value in bound.arguments.items():
        accepts_null = bound.signature.parameters[name].default is msgspec.UNSET
        is_omitted = value is (msgspec.UNSET if accepts_null else None)
        if not is_omitted:
            fields[_FIELD_NAMES.get(name, name)] = _json_value(value)
    return to_json(fields).encode()


@cache  # operations that share a schema must share its class
def _define_struct(title: str, fields: tuple[tuple[str, Any, Any], ...]) -> type[Arguments]:
    struct = msgspec.defstruct(title, fields, bases=(Arguments,), kw_only=True, rename=_FIELD_NAMES)
    return cast(type[Arguments], struct)


def _json_type(hint: Any) -> Any:
    """Replace abstract containers with lists and dicts, and limit integers to the range that SQLite can store."""
    origin, parts = get_origin(hint), get_args(hint)
    if origin is UnionType:
        return reduce(or_, map(_json_type, parts))
    if origin in (Sequence, Mapping):
        return GenericAlias(list if origin is Sequence else dict, tuple(map(_json_type, parts)))
    return _Int64 if hint is int else hint


def _json_value(value: Any) -> Any:
    if isinstance(value, Mapping):
        return dict(value)
    return list(value) if isinstance(value, Sequence) and not isinstance(value, str | bytes) else value


class RefusedError(Exception):
    def __init__(self, status: int, error: MeshError, headers: Mapping[str, str] | None = None) -> None:
        super().__init__(str(error))
        self.status = status
        self.error = error
        self.headers = headers or {}


def encode_error(error: MeshError) -> Failure:
    """Describe an error under its nearest class in `meshnode.errors`."""
    kind = next(each for each in type(error).__mro__ if each.__module__ == errors.__name__)
    code = getattr(error, "code", None)
    return Failure(error=kind.__name__, message=str(error), text=error.text, code=None if code is None else int(code))


def decode_error(failure: Failure) -> MeshError:
    """Rebuild an error from a response body. An unknown class becomes MeshError."""
    kind = getattr(errors, failure.error, None)
    error: MeshError
    if not (isinstance(kind, type) and issubclass(kind, MeshError)):
        error = MeshError()
    elif issubclass(kind, ProtocolError | TransportError) and failure.code in set(CloseCode):
        error = kind("", CloseCode(failure.code))
    elif issubclass(kind, errors.RowError):
        error = kind("", "", "")
    elif issubclass(kind, errors.UnansweredError):
        error = kind("", asked=False)
    else:
        error = kind("")
    error.args, error.text = (failure.message,), failure.text
    return error


def http_status(kind: type[MeshError]) -> int:
    """Return an error's HTTP status. Programs should use the error's name, which is more specific."""
    return next(STATUSES[base] for base in kind.__mro__ if base in STATUSES)
