"""The commit boundaries that an application's own file records, so that capture can follow later.

Just before it commits, a connection of `node.database` adds a *boundary*: the range of its transaction's notes, and an
*image* of each row as it leaves it. Capture reads a snapshot in *parts*, and signs each as a changeset. A part is
normally one commit. But a bulk write has no images, and another program's has no boundary, so if one of their rows has
been written again, the part extends to that write.

The rows that a table had before its triggers are its *seeds*. They get images too, in case one is edited at once.

The last write to a row is always read from the file. A missing boundary can therefore join commits, but loses nothing.
"""

import sqlite3
import zlib
from collections.abc import Container, Iterable, Iterator, Mapping
from itertools import chain, islice, pairwise
from operator import length_hint
from typing import Any, Final, NamedTuple

from msgspec.msgpack import Decoder, decode, encode

from meshnode.app_files.sqlite import app_file, ledgers, setup
from meshnode.app_files.sqlite.app_file import Key, Note, NoteId
from meshnode.app_files.sqlite.tables import AppTable, Values
from meshnode.codec.encoders import msgpack_encoder
from meshnode.home.encrypted_sqlite3 import EncryptedConnection
from meshnode.limits import MIB
from meshnode.store.tables.adopted_files import FileOptions

IMAGE_ROWS: Final = 256  # a commit with more writes, or larger rows, has no images
IMAGE_BYTES: Final = MIB

type Tables = Mapping[int, AppTable]  # by their number in the notes
type NotedRow = tuple[int, Key]  # such a number and a key
type Images = dict[NotedRow, Values | None]  # None for a deleted row
type StaleCells = dict[NotedRow, Values]  # what an editor had read, in cells that had changed when it saved

CREATE: Final = (
    "CREATE TABLE IF NOT EXISTS meshnode_commits"
    " (after INTEGER PRIMARY KEY, last INTEGER, at REAL, fingerprint INTEGER, stale BLOB, images BLOB) WITHOUT ROWID"
)
_CLEARED_EVERY: Final = 16  # notes, while the node is behind and each statement competes with it for the GIL
_SLOW_MS: Final = 500  # below the pause at which history starts a new transaction
_SEEDS: Final = -2  # minus a table's number, the `after` of its seeds; -1 is that of a dummy
_NO_NOTE: Final = (0, 0.0)
_decode = Decoder(Images).decode
_NOTE: Final = "coalesce((SELECT seq FROM main.meshnode_notes WHERE seq = ? AND at = ?), 0)"  # 0 once it is cleared
# The note after which a transaction's own begin. Other connections may have committed before it got the lock.
_START: Final = f"max({_NOTE}, coalesce((SELECT last FROM main.meshnode_commits ORDER BY after DESC LIMIT 1), 0))"  # noqa: S608
_COUNT: Final = f"SELECT count(*), max(seq), +at FROM main.meshnode_notes WHERE seq > {_START}"  # noqa: S608
_BOUNDARIES: Final = "meshnode_commits AS c JOIN meshnode_notes AS n ON (seq, n.at) = (last, c.at) WHERE last > ?"

_encode_rows = msgpack_encoder(enc_hook=bytes)


class Part(NamedTuple):
    """The writes of a snapshot up to the note `end`."""

    end: NoteId | None
    images: Mapping[NotedRow, Values | None] = {}
    last_notes: Mapping[NotedRow, int] = {}  # in the whole snapshot, and at least for the rows that later parts write

    @property
    def until(self) -> int:
        return self.end[0] if self.end else 0

    def is_written_later(self, row: NotedRow) -> bool:
        return self.last_notes.get(row, 0) > self.until


class _Span(NamedTuple):
    """A commit's notes: the number before the first and that of the last, and the times of the first and the last."""

    after: int
    last: int
    start_ms: int
    end_ms: int


def fingerprint(db: sqlite3.Connection, options: FileOptions) -> int:
    """Return a checksum of the schema and version. A commit that began with the present ones is no migration."""
    version = ledgers.find_version(db, ledgers.with_new_ledgers(db, options))
    return zlib.crc32(encode(version), setup.schema_checksum(app_file.read_catalog(db), ()))


# --- Recording. On the application's connection, a unary plus keeps its converters away from a column.


class Recorder:
    """Records the boundary of a transaction that is about to begin. `schema` is the file's `fingerprint`."""

    def __init__(self, last_note: NoteId | None, tables: Tables, schema: int) -> None:
        self.stale: StaleCells = {}
        self.tables, self._schema = tables, schema
        self._last_note = last_note or _NO_NOTE
        self._after: int | None = None

    def record(self, db: sqlite3.Cursor, captured: NoteId | None) -> tuple[int, NoteId] | None:
        """Add the boundary, or move it if the last commit failed. Remove those up to the `captured` note.

        Return the number of the note before the transaction's first, and its last note. Return None if it has none.
        """
        ((after, changes),) = db.execute(f"SELECT {_START}, changes()", self._last_note).fetchall()
        self._after = after = after if self._after is None else self._after
        longest_key = max((len(table.key) for table in self.tables.values()), default=0)
        key_columns = "".join(f", k{at}" for at in range(longest_key))
        sql = f"SELECT +seq, +at, +tbl{key_columns} FROM main.meshnode_notes WHERE seq > ? ORDER BY seq DESC LIMIT ?"  # noqa: S608
        if not (notes := db.execute(sql, (after, IMAGE_ROWS + 1)).fetchall()):
            return None
        last, last_at, *_ = notes[0]
        written = {(number, tuple(key)) for _, _, number, *key in notes}
        images = self._images(db, written) if len(notes) <= IMAGE_ROWS else {}
        if captured and (captured[0] >= after or last % _CLEARED_EVERY < len(notes)):
            sql = f"DELETE FROM main.meshnode_commits WHERE after < ? AND last <= {_NOTE}"  # noqa: S608
            db.execute(sql, (captured[0], *captured))
        boundary = after, last, last_at, self._schema, encode(self.stale) if self.stale else None, _encode_rows(images)
        db.execute("REPLACE INTO main.meshnode_commits VALUES (?, ?, ?, ?, ?, ?)", boundary)
        if changes != 1:
            restore_changes(db, changes)
        return after, (last, last_at)

    def _images(self, db: sqlite3.Cursor, written: set[NotedRow]) -> Images:
        """Return the images of the written rows, or none if they are too large. Their keys are padded with nulls."""
        images: Images = {}
        connection, size = db.connection, 0
        can_limit = not isinstance(connection, EncryptedConnection)  # the limit only saves reading a large value
        limit = can_limit and connection.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, IMAGE_BYTES)
        try:
            for number, padded_key in written:
                if table := self.tables.get(number):
                    key = table.key_in_mesh(padded_key[: len(table.key)])
                    images[number, key] = values = app_file.read_row(db, table, key)
                    if (size := size + _size(values)) > IMAGE_BYTES:
                        return {}
        except sqlite3.DataError, sqlite3.OperationalError:  # a value is too large or not UTF-8, or a column is gone
            return {}
        finally:
            if can_limit:
                connection.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, limit)
        return images


def count_notes(db: sqlite3.Cursor, last_note: NoteId | None) -> tuple[int, NoteId | None]:
    """Return how many notes the transaction has left since `last_note`, and the newest."""
    ((count, seq, at),) = db.execute(_COUNT, last_note or _NO_NOTE).fetchall()
    return count, (seq, at) if count else None


def restore_changes(db: sqlite3.Cursor, changes: int) -> None:
    """Set `changes()` by writing a dummy that often. `last_insert_rowid()` ignores this table."""
    times = "WITH times AS (SELECT -1 UNION ALL SELECT -1 FROM times LIMIT ?)"
    db.execute(f"{times} REPLACE INTO main.meshnode_commits (after) SELECT * FROM times", (changes,))  # noqa: S608


def record_seeds(db: sqlite3.Connection, table: AppTable) -> None:
    """Keep images of a new table's first rows. Needs the write lock."""
    images: Images = {}
    size = 0
    for key, values, _ in islice(app_file.all_rows(db, table), IMAGE_ROWS):
        if (size := size + _size(values)) > IMAGE_BYTES:
            break
        images[table.number, key] = values
    seeds = _SEEDS - table.number, _encode_rows(images)
    db.execute("REPLACE INTO meshnode_commits (after, images) VALUES (?, ?)", seeds)


def _size(values: Values | None) -> int:
    return sum(map(length_hint, (values or {}).values()))


# --- Reading


def split(db: sqlite3.Connection, tables: Tables, after: int, most: int) -> Iterator[Part]:
    """Yield the parts that follow a note. Only the newest commits stay apart, if there are more than `most`."""
    newest = app_file.last_note(db)
    ranges = db.execute(f"SELECT after, last FROM {_BOUNDARIES}", (after,)).fetchall()  # noqa: S608
    starts = {last: start for start, last in ranges}
    ends = sorted(each for each in {*starts, *starts.values(), newest[0] if newest else 0} if each > after)
    last_notes = {row: seq for seq, _, row in _notes(db, tables, ends[0])} if ends else {}
    images: Images = {}
    unknown: set[NotedRow] = set()  # rows that have been overwritten, and have no image
    for index, (start, end) in enumerate(pairwise([after, *ends[:-1]])):
        recorded = _read_images(db, tables, starts.get(end))
        for _, _, row in _notes(db, tables, start, end):
            unknown.discard(row)
            images.pop(row, None)
            if row in recorded:
                images[row] = recorded[row]
            elif last_notes.get(row, 0) > end:
                unknown.add(row)
        if not unknown and len(ends) - index <= most:
            yield Part(app_file.last_note(db, end), images, last_notes)
            images = {}
    yield Part(newest)


def count_last_writes(db: sqlite3.Connection, after: int) -> int:
    """Return how many of the notes that follow a note belong to the newest commit."""
    newest = Part(app_file.last_note(db)).until
    ranges = db.execute(f"SELECT after, last FROM {_BOUNDARIES}", (after,)).fetchall()  # noqa: S608
    earlier_ends = [end for end in chain(*ranges) if end < newest]
    return newest - max([after, *earlier_ends])


def rows_of_separate_parts(
    db: sqlite3.Connection, tables: Tables, after: int, parts: Iterable[Part]
) -> Iterator[list[NotedRow]]:
    """Yield each part's rows in the order of their notes, until one deletes a row or has one that is written later.

    It also ends once the rows are large, or their size is unknown.
    """
    size = 0
    for part in parts:
        notes = list(_notes(db, tables, after, part.until))
        if any(kind not in (app_file.INSERTED, app_file.WRITTEN) or part.is_written_later(x) for _, kind, x in notes):
            return
        yield list(dict.fromkeys(row for _, _, row in notes))
        after, size = part.until, size + sum(map(_size, part.images.values()))
        if size > IMAGE_BYTES or not part.images:
            return


def migration_part(
    db: sqlite3.Connection, tables: Tables, after: int, schema: int, scanned: Container[int], new: Iterable[int]
) -> Part:
    """Return the part that gave the file the fingerprint `schema`. It has every earlier row of the `scanned` tables."""
    whole = Part(app_file.last_note(db))
    end = whole.until
    sql = f"SELECT after, fingerprint FROM {_BOUNDARIES} ORDER BY after DESC"  # noqa: S608
    for start, began_with in db.execute(sql, (after,)).fetchall():
        if began_with != schema:
            break
        end = max(start, after)
    seeds = {row: image for number in new for row, image in _read_images(db, tables, _SEEDS - number).items()}
    last_notes: dict[NotedRow, int] = {}
    for seq, kind, row in _notes(db, tables, end):
        if row[0] in scanned and row not in last_notes and row not in seeds and kind != app_file.INSERTED:
            return whole
        last_notes[row] = seq
    if last_notes and any(row in last_notes for _, _, row in _notes(db, tables, after, end)):
        return whole
    return Part(app_file.last_note(db, end), {row: seeds[row] for row in seeds if row in last_notes}, last_notes)


def stale_cells(db: sqlite3.Connection, after: int, until: int) -> StaleCells:
    """Return the stale cells of the commits between two notes, each with the earliest value that an editor had read."""
    cells: StaleCells = {}
    sql = f"SELECT stale FROM {_BOUNDARIES} AND after < ? AND stale NOT NULL ORDER BY after"  # noqa: S608
    for (data,) in app_file.rows_if_present(db, sql, (after, until)):
        for row, values in decode(data, type=StaleCells).items():
            cells[row] = values | cells.get(row, {})
    return cells


class SlowCommits:
    """Dates the writes of a commit that took long at its start. History would otherwise split it where it paused.

    A later date would put an insert after the time in its row's token, by which history knows that the row is new.
    """

    def __init__(self, db: sqlite3.Connection, after: int, until: int) -> None:
        first_at = "(SELECT at FROM meshnode_notes WHERE seq > after ORDER BY seq LIMIT 1)"
        sql = f"SELECT after, last, {first_at}, c.at FROM {_BOUNDARIES} AND after < ? ORDER BY after"  # noqa: S608
        found = app_file.rows_if_present(db, sql, (after, until))
        spans = (_Span(start, last, *map(app_file.note_ms, times)) for start, last, *times in found)
        self._spans = [each for each in spans if each.end_ms - each.start_ms > _SLOW_MS]

    def dated(self, note: Note) -> Note:
        for span in (each for each in self._spans if each.after < note.seq <= each.last):
            times = {name: getattr(note, name) or 0 for name in ("written_ms", "deleted_ms", "first_ms")}
            moved: dict[str, Any] = {name: span.start_ms for name, at_ms in times.items() if at_ms > span.start_ms}
            return note._replace(**moved)
        return note


def _read_images(db: sqlite3.Connection, tables: Tables, after: int | None) -> Images:
    """Return those images of a boundary that have their table's present columns."""
    images: Images = {}
    for (data,) in db.execute("SELECT images FROM meshnode_commits WHERE after = ?", (after,)).fetchall():
        for (number, key), image in _decode(data).items():
            if number in tables and (image is None or tuple(image) == tables[number].names):
                images[number, key] = image
    return images


def _notes(
    db: sqlite3.Connection, tables: Tables, after: int, until: int = app_file.NO_END
) -> Iterator[tuple[int, int, NotedRow]]:
    """Yield the number, kind and row of each note in a range."""
    sql = "SELECT * FROM meshnode_notes WHERE seq > ? AND seq <= ? ORDER BY seq"
    for seq, number, kind, _, *key in db.execute(sql, (after, until)):
        if table := tables.get(number):
            yield seq, kind, (number, table.key_in_mesh(key[: len(table.key)]))
