"""Find the adopted files that are not current: the history may lack their writes, and a revert cannot reach them."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from pathlib import PurePath

from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files
from meshnode.store.tables.adopted_files import AdoptedFile, Wait


def file_warnings(tx: Tx, table_nos: Collection[int]) -> list[str]:
    """Say why each file with one of these tables is not current."""
    return [
        f"{PurePath(each.path).name} is not current: {each.state.problem}"
        for each in _files_with_problems(tx, table_nos)
    ]


def awaits_close(tx: Tx, table_no: int) -> bool:
    """Return whether a table's file cannot be read until its application has closed it."""
    return any(each.state.wait is Wait.CLOSE for each in _files_with_problems(tx, [table_no]))


def tables_of(tx: Tx, file: AdoptedFile) -> set[int]:
    """Return the numbers of the tables that a file shows."""
    return {no for (no,) in tx.execute("SELECT table_no FROM meshnode_file_tables WHERE file_no = ?", (file.no,))}


def _files_with_problems(tx: Tx, table_nos: Collection[int]) -> Iterator[AdoptedFile]:
    files = (each for each in adopted_files.read_all(tx) if each.state.problem)
    return (each for each in files if not tables_of(tx, each).isdisjoint(table_nos))
