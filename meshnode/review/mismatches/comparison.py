"""Compare this device's definition of a table with one other member's, and word the differences."""

import shlex
from collections.abc import Iterable, Iterator, Sequence
from difflib import SequenceMatcher
from itertools import combinations, islice
from string import digits
from typing import Final

import msgspec

from meshnode.api.views.common import table_text
from meshnode.api.views.schema import MismatchView
from meshnode.model.formatting import quoted
from meshnode.model.schema_records import ColumnDefinition, TableDefinition
from meshnode.model.tokens import is_internal
from meshnode.store.tables.affinity import Affinity
from meshnode.tables.definitions.follow import affinity

HERE: Final = "this device"
UPGRADE: Final = "upgrade the application on the device that is behind"
_TYPO_CANDIDATES: Final = 8  # more unmatched columns than this are not searched for similar names
_TYPO_PAIRS: Final = 256  # pairs of columns compared per table and member
_TYPO_SIMILARITY: Final = 0.8


class MismatchBuilder(msgspec.Struct, frozen=True):
    """Builds the mismatches of one table with one member.

    `site` is "" if the member is unknown. An `adopted` table belongs to an application's own database file, so the
    advice is always to upgrade that application.
    """

    table: str
    site: str
    device: str
    adopted: bool = False  # an application's migrations decide what the table looks like

    def mismatch(
        self,
        kind: str,
        message: str,
        advice: str,
        *,
        column: str = "",
        here: str = "",
        there: str = "",
        elsewhere: bool = False,
    ) -> MismatchView:
        """Build one mismatch. `here` and `there` describe each side; `elsewhere` says that the member must fix it."""
        return MismatchView(
            kind=kind,
            table=self.table,
            column=column,
            site=self.site,
            name=self.device if self.site else "",
            here=here,
            there=there,
            message=f"table {quoted(self.table)}: {message}",
            advice=UPGRADE if self.adopted else advice,
            fix_elsewhere=elsewhere and not self.adopted,
        )

    def command(self, action: str, *arguments: str) -> str:
        """Format a `meshnode table` command for this device, quoting the names because peers choose them."""
        return f"`meshnode table {action} {shlex.join([self.table, *arguments])}`"


def name_of(definition: TableDefinition) -> str:
    return table_text(definition.schema, definition.table)


def describe(definition: TableDefinition) -> str:
    columns = ", ".join(map(_column_text, _visible(definition.columns)))
    return f"key ({_key_text(definition)})" + (f", columns ({columns})" if columns else "")


def compare(report: MismatchBuilder, ours: TableDefinition, theirs: TableDefinition) -> Iterator[MismatchView]:
    # The replicated names differ if only one side has the extra key column for ids that SQLite assigns.
    if ours.table != theirs.table or _key(ours) != _key(theirs):
        here, there = _key_text(ours), _key_text(theirs)
        message = f"the key is ({here}) on {HERE} and ({there}) on {report.device}, so rows do not sync"
        advice = "recreate the table with the same key on one of the devices"
        yield report.mismatch("key", message, advice, here=here, there=there)
    if ours.file and theirs.file and ours.file.name != theirs.file.name:
        here, there = ours.file.name, theirs.file.name
        message = f"it is named {quoted(here)} on {HERE} and {quoted(there)} on {report.device}"
        yield report.mismatch("name", message, UPGRADE, here=here, there=there)
    if ours.columns != theirs.columns:
        yield from _compare_columns(report, ours, theirs)
    if ours.columns != theirs.columns and not report.adopted:
        yield from _merged_typos(report, ours, theirs)


def _merged_typos(report: MismatchBuilder, ours: TableDefinition, theirs: TableDefinition) -> Iterator[MismatchView]:
    """Report two similar names that the devices chose independently, after each has added the other's column.

    Columns are appended, so each device has its own spelling first.
    """
    places = {column.name: place for place, column in enumerate(theirs.columns)}
    shared = [column.name for column in ours.columns if column.name in places]
    swapped = ((here, there) for here, there in combinations(shared, 2) if places[here] > places[there])
    for here, there in islice(swapped, _TYPO_PAIRS):
        if _looks_like_typo(here, there):
            message = f"{HERE} defined column {quoted(here)} and {report.device} defined {quoted(there)}; both exist"
            advice = (
                "if one is a typo, drop the correct column in SQL on one device and rename the misspelled column to "
                "it with `meshnode table alter`, which merges their values"
            )
            yield report.mismatch("name", message, advice, column=here, here=here, there=there)


def _looks_like_typo(one: str, other: str) -> bool:
    numbered = one.rstrip(digits) == other.rstrip(digits)  # such as phone1 and phone2
    return not numbered and SequenceMatcher(None, one, other).ratio() >= _TYPO_SIMILARITY


def _compare_columns(report: MismatchBuilder, ours: TableDefinition, theirs: TableDefinition) -> Iterator[MismatchView]:
    """Yield the columns that differ in type or name, or that only one device has. Internal columns are ignored."""
    local = {column.name: column for column in _visible(ours.columns)}
    remote = {column.name: column for column in _visible(theirs.columns)}
    for name, column in local.items():
        if name in remote and _affinity(column) is not _affinity(remote[name]):
            yield _type_mismatch(report, column, remote[name])
    only_here = [column for name, column in local.items() if name not in remote]
    only_there = [column for name, column in remote.items() if name not in local]
    # A device without the application's `file` stores the columns of all its versions, so extra ones are expected.
    if theirs.file and not ours.file:
        only_here = []
    if ours.file and not theirs.file:
        only_there = []
    for column in only_here:
        other = _counterpart(column, only_there)
        if other is None:
            yield _missing_column(report, column, remote.values(), is_here=True)
        else:
            only_there.remove(other)
            yield _name_mismatch(report, column, other)
    for column in only_there:
        yield _missing_column(report, column, local.values(), is_here=False)


def _counterpart(column: ColumnDefinition, candidates: Sequence[ColumnDefinition]) -> ColumnDefinition | None:
    """Return the candidate that is the same column under another name, or whose name looks like a typo of it."""
    for other in candidates:
        if _is_renamed(column, other) or other.name.lower() == column.name.lower():
            return other
    # Bound the search for typos, which compares every pair of unmatched names.
    if len(candidates) > _TYPO_CANDIDATES:
        return None
    return next((other for other in candidates if _looks_like_typo(column.name, other.name)), None)


def _is_renamed(one: ColumnDefinition, other: ColumnDefinition) -> bool:
    return not {one.name, *one.former_names}.isdisjoint((other.name, *other.former_names))


def _name_mismatch(report: MismatchBuilder, ours: ColumnDefinition, theirs: ColumnDefinition) -> MismatchView:
    if _is_renamed(ours, theirs):
        message = f"column {quoted(ours.name)} is named {quoted(theirs.name)} on {report.device}"
    else:
        message = (
            f"{HERE} has column {quoted(ours.name)} and {report.device} has {quoted(theirs.name)}, "
            "so their values do not sync"
        )
    ours_is_later, theirs_is_later = theirs.name in ours.former_names, ours.name in theirs.former_names
    if ours_is_later and theirs_is_later:  # the devices renamed it in opposite directions
        advice = "rename the column to a name that it has never had"
    elif ours_is_later:
        advice = f"rename the column to {quoted(ours.name)} on {report.device}"
    else:
        advice = f"run {report.command('alter', '--rename-column', f'{ours.name}={theirs.name}')} on {HERE}"
        advice += "" if theirs_is_later else f", or rename the column on {report.device}"
    here, there = _column_text(ours), _column_text(theirs)
    elsewhere = ours_is_later and not theirs_is_later
    return report.mismatch("name", message, advice, column=ours.name, here=here, there=there, elsewhere=elsewhere)


def _missing_column(
    report: MismatchBuilder, column: ColumnDefinition, others: Iterable[ColumnDefinition], *, is_here: bool
) -> MismatchView:
    """Report a column that only one device has. `others` are the columns of the device that lacks it.

    If one of those used to have this name, that device has merged two columns by a rename.
    """
    has, lacks = (HERE, report.device) if is_here else (report.device, HERE)
    here, there = (_column_text(column), "") if is_here else ("", _column_text(column))
    merged = next((other for other in others if _is_renamed(column, other)), None)
    if merged is None:
        message = f"{has} has column {quoted(column.name)} and {lacks} does not"
        command = report.command("alter", "--add-column", f"{column.name}:{column.type}")
        advice = f"add the column on {lacks}" if is_here else f"run {command} on {HERE}"
        return report.mismatch("column", message, advice, column=column.name, here=here, there=there, elsewhere=is_here)
    message = f"{quoted(column.name)} and {quoted(merged.name)} are two columns on {has} and one column on {lacks}"
    advice = f"on {has}, drop {quoted(column.name)} in SQL; its values then merge into {quoted(merged.name)}"
    return report.mismatch("name", message, advice, column=column.name, here=here, there=there, elsewhere=not is_here)


def _type_mismatch(report: MismatchBuilder, ours: ColumnDefinition, theirs: ColumnDefinition) -> MismatchView:
    message = (
        f"column {quoted(ours.name)} is {ours.type or 'untyped'} on {HERE} and {theirs.type or 'untyped'} on "
        f"{report.device}, so they may store a value differently"
    )
    advice = "on one of the devices, drop the column in SQL and add it with the other type; it is refilled from the log"
    here, there = _column_text(ours), _column_text(theirs)
    return report.mismatch("type", message, advice, column=ours.name, here=here, there=there)


def _visible(columns: Iterable[ColumnDefinition]) -> list[ColumnDefinition]:
    return [column for column in columns if not is_internal(column.name)]


def _affinity(column: ColumnDefinition) -> Affinity:
    """Return how the column stores values. INTEGER and NUMERIC differ only in CAST expressions."""
    return Affinity.INTEGER if affinity(column) is Affinity.NUMERIC else affinity(column)


def _key(definition: TableDefinition) -> dict[str, Affinity]:
    return {column.name: _affinity(column) for column in _visible(definition.key)}


def _key_text(definition: TableDefinition) -> str:
    """List the key's columns for a message. An internal column in the key means that SQLite assigns the ids."""
    numbered = ", numbered by SQLite" if any(is_internal(column.name) for column in definition.key) else ""
    return ", ".join(map(_column_text, _visible(definition.key))) + numbered


def _column_text(column: ColumnDefinition) -> str:
    return f"{column.name} {column.type}".rstrip()
