"""Starter rows that the user edits or deletes after a block has failed, and so before the node has captured them.

Other devices recognize a starter row by how it began. So a failed block keeps an *image* of each row that it has
inserted. Capture reads the image in place of an edited row, and the edit follows once the migration is signed.
"""

import sqlite3
from collections.abc import Collection, Iterable, Iterator
from typing import Final

from msgspec import msgpack

from meshnode.app_files.sqlite import app_file
from meshnode.app_files.sqlite.app_file import FileRow, Key
from meshnode.app_files.sqlite.migration_record import MigrationRecord
from meshnode.app_files.sqlite.tables import AppTable, Values
from meshnode.codec.encoders import msgpack_encoder
from meshnode.limits import MIB
from meshnode.store.sqlite.oversized import OVERSIZED

_IMAGE_BYTES: Final = MIB  # for each table; a row without an image counts as the user's once it is edited

type Images = dict[Key, Values]


def keep_images(
    db: sqlite3.Connection, record: MigrationRecord, table: AppTable, created: Collection[str], last_note: int
) -> None:
    """Add the rows that a failed block has inserted. It `created` some tables, and left the notes after `last_note`."""
    noted = (row for row in app_file.noted_rows(db, table, last_note) if row.note and row.note.is_seeded)
    size = sum(map(len, record.images.get(table.name, ())))
    for row in app_file.all_rows(db, table) if table.name in created else noted:
        if row.values is not None and OVERSIZED not in row.values.values():
            image = msgpack_encoder(enc_hook=bytes)(row.values)
            if (size := size + len(image)) > _IMAGE_BYTES:
                return
            record.images.setdefault(table.name, []).append(image)


def of_edited_rows(db: sqlite3.Connection, record: MigrationRecord | None, table: AppTable) -> Images:
    """Return the images of the rows that a user has written since, with the table's present columns."""
    if record is None or table.name not in record.images:
        return {}
    decoded = map(msgpack.decode, record.images[table.name])
    images = {tuple(map(each.get, table.key_names)): each for each in decoded}
    edited = {}
    for key, values, note in app_file.noted_rows(db, table, 0):
        if key in images and note and note.is_edit:
            known = {**(values or {}), **images[key]}
            edited[key] = {name: known.get(name) for name in table.names}
    return edited


def as_inserted(rows: Iterable[FileRow], images: Images) -> Iterator[FileRow]:
    return (FileRow(row.key, images[row.key]) if row.key in images else row for row in rows)


def note_again(db: sqlite3.Connection, record: MigrationRecord, table: AppTable) -> None:
    """Have the next capture find the edits that the images have hidden. Needs the write lock."""
    images = of_edited_rows(db, record, table)
    for key, _, note in list(app_file.noted_rows(db, table, 0)) if images else ():
        if key in images and note:
            app_file.add_note(db, table, key, note.written_ms, app_file.WRITTEN)
