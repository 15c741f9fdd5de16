"""What must hold in every run. Each check yields its findings, and none has exceptions."""

import sqlite3
from collections import Counter
from collections.abc import Collection, Iterator, Sequence

from sim.identity.cells import DELETED, Cell, File
from sim.identity.log import Log

Findings = Iterator[str]


def nothing_is_lost(log: Log, file: File, offered: Collection[Cell]) -> Findings:
    """Every write that no user saw and replaced is shown or listed, under its own row and column."""
    for write in log.writes:
        is_current = write.is_required and not write.maybe_replaced_by and write.cell.value != DELETED
        is_listed = write.cell in offered or file.reading(write.cell) in offered
        if is_current and not (log.is_shown(write, file) or is_listed):
            yield f"{write} is neither shown nor listed"


def values_were_written(log: Log, file: File) -> Findings:
    """Every shown value was written to that cell."""
    for cell in file.cells:
        if not log.behind(cell, file):
            yield f"nobody wrote {cell}"


def nothing_returns(log: Log, file: File, offered: Collection[Cell]) -> Findings:
    """A replaced value or deleted row is shown only while a conflict offers the write that replaced it."""
    for cell in file.cells:
        writes = log.behind(cell, file)
        is_replaced = writes and all(log.is_replaced_in_every_copy(each) for each in writes)
        if is_replaced and not any(later.cell in offered for each in writes for later in each.successors()):
            yield f"{writes[-1]} is shown, although {writes[-1].replaced_by[-1]} replaced it"


def files_agree(timeout: str, difference: str, db: sqlite3.Connection, *, foreign_keys: bool) -> Findings:
    """`wait` succeeds. The files are then equal, ids included, and keep their constraints."""
    if timeout or difference:
        yield timeout or difference
    for (problem,) in db.execute("SELECT * FROM pragma_integrity_check WHERE integrity_check != 'ok'"):
        yield problem
    for table, rowid, parent, _ in db.execute("PRAGMA foreign_key_check") if foreign_keys else ():
        yield f"rowid {rowid} of {table} has no parent in {parent}"


def turns_equal_a_plain_file(plain: Counter[Cell], file: File, conflicts: Sequence[str]) -> Findings:
    """Devices that take turns without accidents equal a plain file, apart from ids, and list nothing."""
    for cell in plain - file.cells:
        yield f"a plain file would show {cell}"
    for cell in file.cells - plain:
        yield f"a plain file would not show {cell}"
    for conflict in conflicts:
        yield f"there is the {conflict}"


def choice_is_shown(log: Log, chosen: Collection[Cell], file: File, hidden: Collection[Cell]) -> Findings:
    """Choosing a listed value shows it under its own row, unless a further conflict keeps that row hidden."""
    written = [cell for cell in chosen if cell.value != DELETED and log.has(cell)]
    for column in sorted({cell.column for cell in written}):
        cells = [cell for cell in written if cell.column == column]  # several, if rows have shared an id and a value
        if not any(file.shows(cell) or cell in hidden for cell in cells):
            wanted = min(cells, key=str)
            yield f"{wanted} was chosen, but the file has {[x.value for x in file.cells if x[:2] == wanted[:2]]}"


def order_is_kept(before_pairing: File, file: File, shared: Collection[int], tables: Sequence[str]) -> Findings:
    """The rows that only one device had before pairing keep their order by id."""
    for table in tables:
        old = [row["tag"] for row in before_pairing.rows[table] if row["tag"] not in shared]
        new = [tag for tag in dict.fromkeys(row["tag"] for row in file.rows[table]) if tag in old]
        if new != [tag for tag in old if tag in new]:
            yield f"the {table} {old} are now in the order {new}"
