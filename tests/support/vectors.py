"""Load the test vector files and decode their value notation."""

import json
from pathlib import Path
from typing import Any

DIRECTORY = Path(__file__).parent.parent / "vectors"


def load(name: str) -> dict[str, Any]:
    """Load a vector file by name, without the `.json` suffix."""
    loaded: dict[str, Any] = json.loads((DIRECTORY / f"{name}.json").read_text(encoding="utf-8"))
    return loaded


def value_of(noted: list[Any]) -> Any:
    """Decode notation such as `["int", "1"]` or `["map", [[key, value], …]]`."""
    kind, *rest = noted
    match kind:
        case "null":
            return None
        case "int":
            return int(rest[0])
        case "float":
            return float.fromhex(rest[0])
        case "bytes":
            return bytes.fromhex(rest[0])
        case "text" | "bool":
            return rest[0]
        case "array":
            return [value_of(item) for item in rest[0]]
        case "map":
            return {value_of(key): value_of(item) for key, item in rest[0]}
    raise ValueError(f"unknown kind of value {kind!r}")


def site_keys() -> dict[bytes, bytes]:
    """Return the public keys of the five vector sites, by site id."""
    return {bytes.fromhex(site["site_id"]): bytes.fromhex(site["public_key"]) for site in load("identity")["sites"]}


def seeds() -> dict[bytes, bytes]:
    """Return the seeds of the vector sites, by site id."""
    return {bytes.fromhex(site["site_id"]): bytes.fromhex(site["seed"]) for site in load("identity")["sites"]}
