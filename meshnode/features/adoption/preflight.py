"""List an application's tables, and the reasons why some cannot be replicated (profile §5).

No schema change is suggested: an application may depend on the very key or constraint that prevents replication.
"""

from __future__ import annotations

from collections.abc import Iterable

from meshnode.errors import RegistrationError
from meshnode.store.sqlite.database import Tx, UnreadableText
from meshnode.store.sqlite.id_maps import TableEntry
from meshnode.store.tables.eligibility import find_problems


def application_tables(tx: Tx) -> list[str]:
    """List the application's tables, excluding views, virtual tables, and SQLite's and the node's own.

    Raises RegistrationError if a name is not UTF-8, because no event could carry it.
    """
    found = tx.execute("SELECT name FROM pragma_table_list WHERE schema = 'main' AND type = 'table' ORDER BY name")
    names = [name for (name,) in found.fetchall()]
    for name in names:
        if isinstance(name, UnreadableText):
            raise RegistrationError(
                f"the name of table {bytes(name)!r} is not UTF-8: rename it, or name the tables to adopt"
            )
    return [name for name in names if not name.lower().startswith(("sqlite_", "meshnode_"))]


def find_all_problems(tx: Tx, tables: Iterable[tuple[str, str]], *, own_numbers: bool) -> list[str]:
    """Return every reason why one of these tables cannot be replicated."""
    entries = (TableEntry(schema, name, None) for schema, name in tables)
    return [fault for entry in entries for fault in find_problems(tx, entry, own_numbers=own_numbers)]
