"""Store the winning declaration of each column's merge rule (protocol §21.1)."""

from collections.abc import Mapping
from typing import Final, NamedTuple

import msgspec

from meshnode.model.schema_records import MergeRule
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx


class Declaration(NamedTuple):
    """The greater of two declarations wins."""

    revision: int
    rule: str


UNDECLARED: Final = Declaration(0, "")
_KNOWN: Final = frozenset(MergeRule)
_decode = msgspec.msgpack.Decoder(dict[str, Declaration]).decode


def read(tx: Tx, table_no: int | None, aliases: Mapping[str, str]) -> dict[str, Declaration]:
    """Return a table's declarations by the current names of their columns."""
    stored = meta.read(tx, _key(table_no))
    try:
        found = {} if stored is None else _decode(stored)
    except msgspec.DecodeError, TypeError, UnicodeDecodeError:
        return {}  # they are learned again from the signed definitions
    # In ascending order, so that the greatest declaration wins if several names stand for one column.
    return {aliases.get(name, name): found[name] for name in sorted(found, key=found.__getitem__)}


def in_effect(tx: Tx, table_no: int | None, aliases: Mapping[str, str]) -> dict[str, MergeRule]:
    """Return the declared rules that this release knows, by column."""
    return {name: MergeRule(rule) for name, (_, rule) in read(tx, table_no, aliases).items() if rule in _KNOWN}


def write(tx: Tx, table_no: int, declarations: Mapping[str, Declaration]) -> None:
    meta.write(tx, _key(table_no), msgspec.msgpack.encode(declarations))


def _key(table_no: int | None) -> str:
    return f"merge_rules_{table_no}"
