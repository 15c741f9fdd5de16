"""JSON schemas of column values, and schema descriptions taken from the source code."""

from __future__ import annotations

import inspect
import re
from collections.abc import Iterable
from typing import Any, Final, get_args

import msgspec

from meshnode.api.json_values import BYTES_NAME, INTEGER_HIGH, INTEGER_LOW
from meshnode.control.requests import Arguments

_FIELD: Final = re.compile(r"    (\w+): .*?  # (?!noqa)(.+)")

VALUES: Final[dict[str, Any]] = {
    "Value": {
        "title": "Value",
        "description": "A column value (profile §4). A number without a decimal point or exponent is an integer.",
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
