"""Find the changed rows that may have taken a deleted row's id, where notes cannot tell.

A rebuilt table has no notes. If row 4 was "Mixer" and is "Radio" now, it may be new, edited or converted. All its cells
are signed, so that another device's edit of the mixer is a conflict. It keeps its identity, so that no migration
doubles its rows, unless it is one of a parent table's last rows: the mixer's new child must not join the radio.
"""

from collections.abc import Sequence
from itertools import takewhile

from msgspec.structs import replace

from meshnode.app_files.adoption.row_identity.likeness import Likeness, may_identify
from meshnode.app_files.adoption.state import base_rows
from meshnode.app_files.adoption.state.base_rows import BaseRow
from meshnode.app_files.adoption.state.bindings import Binding, BoundTable
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite.app_file import FileRow, Key
from meshnode.app_files.sqlite.tables import Values, differing
from meshnode.engine.apply.local_writes import is_writer
from meshnode.store.tables import whole_rows


def keys_in_doubt(workspace: Workspace, table: BoundTable, rows: Sequence[FileRow]) -> set[Key]:
    """Return the keys of the changed rows above the last unchanged one, and of any that have lost what identified them.

    If every row has changed, a migration has converted them, and only the second test applies.
    """
    if not (rows and is_writer(workspace.context)):
        return set()
    binding, bases, current = workspace.bindings[table.no], dict[bytes, BaseRow](), dict[bytes, Values]()
    renamed = {name: former for name, former in binding.renamed.items() if name in binding.added}
    for key, values, _ in rows:
        if not (values and _has_integer_key(table, values)):
            continue
        if found := base_rows.holder(workspace.tx, table.no, table.app.uniques[0].claim(key)):
            stored_key, base = found
            carried = {name: base.file_row.get(former) for name, former in renamed.items()}
            bases[stored_key], current[stored_key] = replace(base, kept=carried | base.kept), values
    columns = [name for name in table.app.columns if name in renamed or name not in binding.added]
    changes = {key: differing(bases[key].file_row, new, columns) for key, new in current.items()}
    last = set() if all(changes.values()) else set(takewhile(changes.get, reversed(changes)))
    likeness, in_doubt = Likeness(workspace.tx, table, bases.items()), set[Key]()
    for stored_key, new in current.items():
        old = bases[stored_key].file_row
        lost = [name for name in changes[stored_key] if stored_key in last or may_identify(table, name, old.get(name))]
        lost += binding.added if _lost_with_column(table, binding, old, new) else []
        may_be_other = lost and (stored_key in last or not likeness.shared(old, new))
        if may_be_other and not _is_known_result(workspace, table, stored_key, lost, new):
            in_doubt.add(table.app.key_of(new))
    return in_doubt


def _lost_with_column(table: BoundTable, binding: Binding, old: Values, new: Values) -> bool:
    """Return whether a dropped column had a distinctive value, which none of the new ones has."""
    copies = [new[name] for name in binding.added]
    return any(may_identify(table, name, old.get(name)) and old[name] not in copies for name in binding.lost_columns)


def _has_integer_key(table: BoundTable, row: Values) -> bool:
    """Return whether the key has a number that the application may use again, as opposed to a name or a reference."""
    referring = {name for each in table.app.references for name in each.columns}
    return any(type(row[name]) is int for name in table.app.key_names if name not in referring)


def _is_known_result(workspace: Workspace, table: BoundTable, key: bytes, columns: list[str], new: Values) -> bool:
    """Return whether another device's migration has given these columns the same values."""
    history, provenance = whole_rows.history(workspace.tx, table.no, key), workspace.provenance(table)
    return all(provenance.is_peers_result(history, name, new[name], workspace.context.site) for name in columns)
