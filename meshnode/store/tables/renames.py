"""Store the renames of each table's columns, and derive the other names by which events may set a column.

Events are signed, so they keep the column names that their author used (protocol §5.4).
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

import msgspec

from meshnode.errors import REPAIR_ADVICE, CorruptStateError, UsageError
from meshnode.limits import FORMER_NAMES, RENAMES_PER_TABLE
from meshnode.store.sqlite.database import Tx


class Rename(NamedTuple):
    """A rename that was made on this device or that a member published."""

    old: str
    new: str


_decode = msgspec.msgpack.Decoder(list[Rename]).decode


def read(tx: Tx, table_no: int | None) -> list[Rename]:
    """Return a table's renames in the order in which this device learned of them."""
    found = tx.execute("SELECT renames FROM meshnode_tables WHERE no = ?", (table_no,)).fetchone()
    try:
        return [] if found is None or found[0] is None else _decode(found[0])
    except (msgspec.DecodeError, TypeError) as error:
        raise CorruptStateError(
            f"the former column names of a table cannot be read from the database: {error}; {REPAIR_ADVICE}"
        ) from error


def write(tx: Tx, table_no: int, renames: Sequence[Rename]) -> None:
    tx.manifest_touched = True
    tx.execute("UPDATE meshnode_tables SET renames = ? WHERE no = ?", (msgspec.msgpack.encode(renames), table_no))


def aliases(renames: Iterable[Rename], columns: Collection[str]) -> dict[str, str]:
    """Map each name that renames link to one of `columns`, directly or not, to that column.

    A rename that would join two of the columns is skipped. A later rename therefore never moves a name.
    """
    groups: dict[str, set[str]] = {}  # each name to all names of the same column
    for old, new in renames:
        joined = groups.get(old, {old}) | groups.get(new, {new})
        if sum(name in columns for name in joined) <= 1:
            groups.update(dict.fromkeys(joined, joined))
    return {name: column for column in columns for name in sorted(groups.get(column, ())) if name != column}


def former_names(renames: Sequence[Rename], column: str, aliased: Mapping[str, str]) -> tuple[str, ...]:
    """Return the aliases from which a chain of renames leads to `column`.

    This leaves out the name that another device gave the column concurrently.
    """
    return tuple(name for name in earlier_names(renames, column) if aliased.get(name) == column)[:FORMER_NAMES]


def earlier_names(renames: Sequence[Rename], name: str) -> list[str]:
    """Return the names from which a chain of renames leads to `name`, nearest first."""
    found = [name]
    for later in found:  # the loop also visits the names that it appends
        found.extend(old for old, new in renames if new == later and old not in found)
    return found[1:]


def latest_names(renamed: Mapping[str, str]) -> dict[str, str]:
    """Map each former name that a caller has declared to the end of its chain of renames. Raises UsageError."""
    if not isinstance(renamed, Mapping) or not all(isinstance(name, str) for pair in renamed.items() for name in pair):
        raise UsageError('`renamed` must map former names to new ones, as in {"title": "heading"}')
    if len(renamed) > RENAMES_PER_TABLE:
        raise UsageError(f"a table can have at most {RENAMES_PER_TABLE} column renames")
    latest = dict(renamed)
    for _ in range(len(latest).bit_length()):  # each pass doubles the steps taken
        latest = {old: latest.get(new, new) for old, new in latest.items()}
    if circular := latest.keys() & latest.values():
        raise UsageError(f"`renamed` leads back to {min(circular)!r}; a former name cannot be used again")
    return latest


def with_current_names[V](values: Mapping[str, V], aliased: Mapping[str, str]) -> Mapping[str, V]:
    """Replace the aliases in an event's columns. If an event sets a column twice, its current name wins."""
    if aliased.keys().isdisjoint(values):
        return values
    renamed = {aliased[name]: values[name] for name in sorted(aliased.keys() & values.keys())}
    return renamed | {name: value for name, value in values.items() if name not in aliased}
