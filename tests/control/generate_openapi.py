"""Generate `meshnode/control/openapi.json`: `python tests/control/generate_openapi.py`.

The document is generated during development, because field descriptions are read from comments in the source.
"""

import inspect
import json
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final, get_args

import msgspec

from meshnode import errors
from meshnode.api.json_values import BYTES_NAME, INTEGER_HIGH, INTEGER_LOW
from meshnode.api.views.metrics import CONTENT_TYPE
from meshnode.control.app import DOCUMENT, DOCUMENT_PATH
from meshnode.control.requests import BODY_BYTES, Arguments, Failure, http_status
from meshnode.control.responses import JSON_TYPE, LINES_TYPE
from meshnode.control.routes import METRICS, ROUTES, Route
from meshnode.errors import BusyError, CorruptStateError, MeshError, StoreError, TransportError, UsageError

PLACE: Final = Path(__file__).parents[2] / "meshnode" / "control" / DOCUMENT
FAULTS: Final = (MeshError, StoreError, CorruptStateError)  # internal faults, possible in any operation
REF: Final = "#/components/schemas/{name}"
ABOUT: Final = f"""The API through which `meshnode` and other programs of the same user control a running node.

Each operation is a POST to `/v1/NAME` with its arguments in a JSON object. Most read-only operations also accept a GET
with the arguments in the query string. Any process that can open the Unix socket `control.sock` (mode 0600) in the
node's home has full access. If there is no socket, `control.token` in the home contains a loopback port and the bearer
token that every request must carry.

Every response with a status other than 200 is a `Failure`, as is the last line of a stream that fails. The names and
meanings of its `error` field are stable. The `default` response covers errors that any operation can return. An unknown
path returns 404 (NotFoundError), an unlisted method, including HEAD and OPTIONS, returns 405 (UsageError, with
`Allow`), and malformed HTTP returns 400 (UsageError).

A stream is JSON Lines (`application/jsonl`), and its schema describes one line. The first line is empty and confirms
that the request was accepted. A stream lasts until either side closes it.

Paths, arguments and response fields under `/v1` are never removed and keep their meaning. Later versions may add
operations, optional arguments, response fields, values of text fields, error names, and limits where there were none.
Clients should ignore unknown fields and treat an unknown error as MeshError. Any other change uses a new prefix.

A request can be at most {BODY_BYTES} bytes. Unknown or repeated argument names are an error."""

TAGS: Final = {
    "node": ("Status, discovery, settings and replication.", ()),
    "tables": ("Tables, rows, changes and retention.", ("tables", "table_queries", "change_feed", "retention")),
    "attachments": ("Adding, downloading and reading attachments.", ("attachments",)),
    "apps": ("Attached apps, each of which follows and writes one schema.", ("apps",)),
    "conflicts": ("Listing and resolving conflicts.", ("conflicts", "conflict_queries")),
    "members": ("Membership (protocol §9) and clock repair.", ("members", "member_queries", "clock")),
    "pairing": ("Adding devices (protocol §10).", ("pairing",)),
    "log": ("Retained events, notices and bundles.", ("log", "bundles")),
}
"""The description and the services of each tag. Unlisted services belong to `node`."""

_FIELD: Final = re.compile(r"    (\w+): .*?  # (?!noqa)(.+)")

VALUES: Final[dict[str, Any]] = {
    "Value": {
        "title": "Value",
        "description": "A column value (protocol §4). A number without a decimal point or exponent is an integer.",
        "anyOf": [
            {"type": ["null", "boolean", "string"]},
            {"type": "integer", "minimum": INTEGER_LOW, "maximum": INTEGER_HIGH},
            {"type": "number"},
            {"$ref": "#/components/schemas/Bytes"},
        ],
    },
    "Bytes": {
        "title": "Bytes",
        "description": "A byte string, encoded as hex.",
        "type": "object",
        "properties": {BYTES_NAME: {"type": "string", "pattern": "^([0-9a-f]{2})*$"}},
        "required": [BYTES_NAME],
        "additionalProperties": False,
    },
}
"""The schemas that `meshnode.api.views.common.Value` refers to."""

REQUEST_ERRORS = {
    401: UsageError,  # no token, or a wrong one
    408: UsageError,  # the request took too long to arrive
    413: UsageError,  # it is too large
    415: UsageError,  # its Content-Type is not JSON
    503: BusyError,  # too many concurrent requests
}
"""The errors that can occur before a request reaches its operation."""


def document() -> dict[str, Any]:
    """Build the OpenAPI document."""
    routes = [*ROUTES.values()]
    kinds = [Failure, *(each.takes for each in routes), *(each.gives for each in routes)]
    schemas_of, schemas = msgspec.json.schema_components(kinds, ref_template=REF)
    result = dict(zip([each.path for each in routes], schemas_of[1 + len(routes) :], strict=True))
    result |= {each.path: {"$ref": REF.format(name="Bytes")} for each in routes if each.gives is bytes}  # not base64
    schemas = add_descriptions(schemas, kinds) | VALUES | {"ErrorName": _error_names()}
    schemas["Failure"]["properties"]["error"] = {"$ref": REF.format(name="ErrorName")}
    responses: dict[str, Any] = {"Failure": _failure("Any other error.", [])}
    paths = {each.path: _path(each, result[each.path], schemas, responses) for each in routes}
    return {
        "openapi": "3.1.0",
        "info": {"title": "meshnode control API", "version": "1", "description": paragraphs(ABOUT)},
        "servers": [
            {"url": "http://localhost", "description": "The Unix socket. The host name is ignored."},
            {
                "url": "http://127.0.0.1:{port}",
                "description": "Loopback TCP, used if there is no Unix socket.",
                "variables": {"port": {"default": "80", "description": "The port in `control.token`."}},
            },
        ],
        "security": [{}, {"token": []}],
        "tags": [{"name": tag, "description": about} for tag, (about, _) in TAGS.items()],
        "paths": paths | {DOCUMENT_PATH: _own_path()},
        "components": {
            "schemas": schemas,
            "responses": responses,
            "securitySchemes": {
                "token": {
                    "type": "http",
                    "scheme": "bearer",
                    "description": "The token in `control.token`. Required for loopback TCP.",
                }
            },
        },
    }


def text() -> str:
    """Serialize the document deterministically."""
    return json.dumps(document(), indent=2, sort_keys=True, ensure_ascii=False) + "\n"


def _path(route: Route, result: dict[str, Any], schemas: dict[str, Any], responses: dict[str, Any]) -> dict[str, Any]:
    summary, _, more = paragraphs(route.operation.declaration.__doc__ or "").partition("\n\n")
    common: dict[str, Any] = {"summary": summary, "tags": [_tag_of(route)]}
    if more:
        common["description"] = more
    failures = _errors(route, responses)
    takes = schemas[route.takes.__name__]
    body = {
        "required": bool(takes.get("required")),
        "content": {JSON_TYPE: {"schema": {"$ref": REF.format(name=route.takes.__name__)}}},
    }
    post = common | {"operationId": route.name, "requestBody": body}
    found = {"post": post | {"responses": _success(route, result, get=False) | failures}}
    if route.reads:
        get = common | {"operationId": f"read-{route.name}", "parameters": _parameters(takes)}
        found["get"] = get | {"responses": _success(route, result, get=True) | failures}
    return found


def _success(route: Route, result: dict[str, Any], *, get: bool) -> dict[str, Any]:
    if route.streams:
        line = {"anyOf": [result, {"$ref": REF.format(name="Failure")}]}
        return {"200": {"description": "JSON Lines, each of this schema.", "content": {LINES_TYPE: {"schema": line}}}}
    if get and route is METRICS:
        return {"200": _content("Success.", CONTENT_TYPE, {"type": "string"})}
    return {"200": _content("Success.", JSON_TYPE, result)}


def _errors(route: Route, responses: dict[str, Any]) -> dict[str, Any]:
    """Return the error responses by status, adding each set of errors to the shared `responses`."""
    kinds: set[type[MeshError]] = {UsageError, *FAULTS, *route.operation.raises}
    if route.operation.waits:
        kinds.add(TransportError)
    by_status: dict[int, list[str]] = {}
    found: dict[str, Any] = {"default": {"$ref": "#/components/responses/Failure"}}
    for status, kind in [*((http_status(kind), kind) for kind in kinds), *REQUEST_ERRORS.items()]:
        by_status.setdefault(status, []).append(kind.__name__)
    for status, names in by_status.items():
        name = ".".join([str(status), *sorted(names)])
        responses[name] = _failure(f"{', '.join(sorted(names))}.", sorted(names))
        found[str(status)] = {"$ref": f"#/components/responses/{name}"}
    return found


def _failure(about: str, names: list[str]) -> dict[str, Any]:
    schema: dict[str, Any] = {"$ref": REF.format(name="Failure")}
    if names:
        schema = {"allOf": [schema, {"properties": {"error": {"enum": names}}}]}
    return _content(about, JSON_TYPE, schema)


def _content(about: str, content_type: str, schema: dict[str, Any]) -> dict[str, Any]:
    return {"description": about, "content": {content_type: {"schema": schema}}}


def error_kinds() -> list[type[MeshError]]:
    """Return all error classes in definition order."""
    return [each for each in vars(errors).values() if isinstance(each, type) and issubclass(each, MeshError)]


def _error_names() -> dict[str, Any]:
    return {
        "title": "ErrorName",
        "description": "The classes of `meshnode.errors`, with the meaning and HTTP status of each.",
        "type": "string",
        "oneOf": [
            {"const": kind.__name__, "description": f"{paragraphs(kind.__doc__ or '')} HTTP {http_status(kind)}."}
            for kind in error_kinds()
        ],
    }


def _parameters(takes: dict[str, Any]) -> list[dict[str, Any]]:
    """Return the query parameters of a GET, in which null is expressed by omission."""
    found = []
    for name, schema in takes["properties"].items():
        inside = {
            key: value for key, value in schema.items() if key not in ("description", "anyOf") and value is not None
        }
        for choice in schema.get("anyOf", ()):
            if choice != {"type": "null"}:
                inside |= choice
        parameter = {"name": name, "in": "query", "required": name in takes.get("required", ()), "schema": inside}
        if "description" in schema:
            parameter["description"] = schema["description"]
        found.append(parameter)
    return found


def _own_path() -> dict[str, Any]:
    done = _content("Success.", JSON_TYPE, {"type": "object"})
    responses = {"200": done, "default": {"$ref": "#/components/responses/Failure"}}
    return {
        "get": {"operationId": DOCUMENT, "summary": "Return this document.", "tags": ["node"], "responses": responses}
    }


def _tag_of(route: Route) -> str:
    return next((tag for tag, (_, services) in TAGS.items() if route.operation.service in services), "node")


def add_descriptions(schemas: dict[str, Any], kinds: Iterable[Any]) -> dict[str, Any]:
    """Add each struct's docstring and field comments to its schema."""
    found: dict[str, type[msgspec.Struct]] = {}
    for kind in kinds:
        _gather(kind, found)
    for name, struct in found.items():
        if issubclass(struct, Arguments):
            continue  # generated, and described by its operation
        schema = schemas[name]
        schema["description"] = paragraphs(schema.get("description", ""))
        for field, comment in _comments(struct).items():
            if field in schema["properties"]:
                schema["properties"][field]["description"] = f"{comment[0].upper()}{comment[1:]}."
    return schemas


def paragraphs(text: str) -> str:
    """Join the lines of each paragraph of a docstring."""
    return "\n\n".join(" ".join(each.split()) for each in inspect.cleandoc(text).split("\n\n"))


def _gather(kind: Any, found: dict[str, type[msgspec.Struct]]) -> None:
    """Collect the structs that a type contains, recursively."""
    for inside in get_args(kind):
        _gather(inside, found)
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct) and kind.__name__ not in found:
        found[kind.__name__] = kind
        for field in msgspec.structs.fields(kind):
            _gather(field.type, found)


def _comments(struct: type[msgspec.Struct]) -> dict[str, str]:
    matches = [_FIELD.fullmatch(line) for line in inspect.getsource(struct).splitlines()]
    return {match[1]: match[2] for match in matches if match is not None}


if __name__ == "__main__":
    PLACE.write_text(text(), encoding="utf-8")
