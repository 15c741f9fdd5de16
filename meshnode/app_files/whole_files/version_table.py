"""Read a file's version table and the content of its versions (protocol §29). Importing this does not load the engine.

Any member can write any row, so all of it is untrusted.
"""

from collections.abc import Iterator, Mapping
from functools import lru_cache
from pathlib import Path, PurePath
from typing import Final, NamedTuple

import msgspec

from meshnode.api.views.common import table_text
from meshnode.app_files.whole_files import pages
from meshnode.app_files.whole_files.pages import Progress, Write, no_progress
from meshnode.app_files.whole_files.versions import Graph, Id, Record, Stored, Version
from meshnode.codec import cbor
from meshnode.errors import CodecError, DamagedError
from meshnode.model.blobs import Attachment, Blob, blob_of
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.formatting import quoted
from meshnode.model.hlc import hlc_of_rank
from meshnode.model.membership import Membership
from meshnode.model.site import short_text
from meshnode.runtime.site_lookup import named_sites
from meshnode.store.blobs import content
from meshnode.store.blobs.content import Problem
from meshnode.store.sqlite.database import Tx
from meshnode.store.sqlite.id_maps import TableNumbers
from meshnode.store.tables import row_states, whole_files
from meshnode.store.tables.eligibility import open_replicated_table
from meshnode.store.tables.whole_files import CELL_CHARACTERS, MAX_ROWS, TABLE, version_tables

KEY: Final = {"id": "TEXT"}
COLUMNS: Final = {"record": "TEXT", "content": "TEXT"}
DEVICE: Final = "device-"  # begins the id of a row with which a device says that it syncs the file


class VersionTable(NamedTuple):
    """The rows of one file."""

    schema: str
    graph: Graph
    devices: Mapping[str, bytes] = {}  # the sites that sync the file, by row id
    problem: str = ""  # why the graph may lack the newest version
    is_usable: bool = True

    @property
    def text(self) -> str:
        """The table's name for users."""
        return table_text(self.schema, TABLE)

    def active_devices(self, membership: Membership) -> list[bytes]:
        """Return the members that sync the file and are not retired."""
        active = (each.site for each in membership.members() if each.cutoff is None)
        return [site for site in active if site in self.devices.values()]


def device_names(tx: Tx, membership: Membership) -> dict[bytes, str]:
    return {each.site: each.name or short_text(each.site) for each in named_sites(tx, membership.members())}


def file_name(tx: Tx, table: VersionTable) -> str:
    """Return a file's name on this device, or if it does not sync here, the name that its newest version had."""
    own = (PurePath(each.path).name for each in whole_files.read_all(tx) if each.schema == table.schema)
    return next(own, table.graph.file_name or table.schema)


def read_all(tx: Tx) -> list[VersionTable]:
    """Read the table of every file that some device syncs whole."""
    return [read(tx, entry.schema) for entry in version_tables(tx)]


def read(tx: Tx, schema: str) -> VersionTable:
    """Read a file's table. An invalid row is left out, and is a problem until a valid version follows it."""
    entry = TableNumbers().entry(tx, schema, TABLE)
    table = open_replicated_table(tx, entry) if entry.registered else "it was removed"
    if isinstance(table, str) or [each.name for each in table.key] != [*KEY] or not COLUMNS.keys() <= {*table.columns}:
        why = table if isinstance(table, str) else "it has other columns"
        return VersionTable(schema, Graph([]), problem=f"the table {entry.text} cannot be used: {why}", is_usable=False)
    cells = ", ".join(f"substr({name}, 1, {CELL_CHARACTERS})" for name in (*KEY, *COLUMNS))
    rows = tx.execute(f"SELECT {cells} FROM {table.quoted} LIMIT {MAX_ROWS + 1}").fetchall()  # noqa: S608
    if len(rows) > MAX_ROWS:
        return VersionTable(
            schema, Graph([]), problem=f"the table {entry.text} has more than {MAX_ROWS:,} rows", is_usable=False
        )
    versions, devices, invalid = [], {}, []
    for row_id, record, attachment in rows:
        state = row_states.get(tx, table.no, cbor.encode({"id": row_id})) if type(row_id) is str else None
        if state is None or state.upsert is None:
            continue
        if row_id.startswith(DEVICE):
            devices[row_id] = state.upsert[SITE_OF_RANK]
            continue
        try:
            versions.append(_parse_untrusted(row_id, record, attachment, state.upsert))
        except (msgspec.DecodeError, CodecError, TypeError, RecursionError) as error:
            text = f"version {quoted(row_id)} in the table {entry.text} is invalid or from a later release: {error}"
            invalid.append((hlc_of_rank(state.upsert)[:], text))
    newest = max((each.hlc for each in versions), default=(0, 0))
    problem = next((text for hlc, text in invalid if hlc > newest), "")
    return VersionTable(schema, _graph(tx, versions), devices, problem)


def chunks_of(tx: Tx, stored: Stored, file_no: int) -> Iterator[bytes]:
    """Yield one file of a version. Raises CodecError or DamagedError. The digest is not checked."""
    (snapshot, *deltas), goal = stored.blobs, stored.content
    if goal.size > sum(each.size for each in stored.blobs) or len(goal.files) != len(stored.sizes):
        raise CodecError("it has fewer pages than it states")
    start = sum(stored.sizes[:file_no])
    first = pages.rechunked(_read_blob(tx, snapshot, start, start + stored.sizes[file_no]))
    return pages.patched_untrusted(first, [_read_blob(tx, each, 0, each.size) for each in deltas], goal, file_no)


def write_file(tx: Tx, stored: Stored, file_no: int, write: Write, progress: Progress = no_progress) -> None:
    """Pass one file of a version to `write`, and check its digest. Raises CodecError or DamagedError."""
    pages.write_verified(write, chunks_of(tx, stored, file_no), stored.content.files[file_no], progress)


def write_copy(tx: Tx, stored: Stored, file_no: int, folder: Path, progress: Progress = no_progress) -> Path:
    with (copy := folder / f"copy{file_no}").open("wb") as file:
        write_file(tx, stored, file_no, file.write, progress)
    return copy


@lru_cache(maxsize=512)  # every round reads the table
def _parse_untrusted(row_id: str, text: str, attachment_text: object, rank: bytes) -> Version:
    record = msgspec.json.decode(text, type=Record)
    attachment = Attachment.parse(attachment_text) if type(attachment_text) is str else None
    if attachment is None and (attachment_text is not None or record.builds_on is None):
        raise CodecError("its content is not an attachment")
    if attachment is not None and record.builds_on is None and attachment.size != record.content.size:
        raise CodecError("its snapshot does not have the stated size")
    hlc = hlc_of_rank(rank)
    # Later versions are dated after this one, so its date must not be further ahead than a clock can be.
    record = msgspec.structs.replace(record, time_ms=min(record.time_ms, hlc.physical))
    blob = None if attachment is None else blob_of(attachment)
    return Version(msgspec.convert(row_id, Id), record, rank[SITE_OF_RANK], hlc[:], blob)


def _graph(tx: Tx, versions: list[Version]) -> Graph:
    blobs = [found for each in versions if each.blob is not None and (found := content.find(tx, each.blob))]
    stored = {each.blob for each in blobs if not each.missing}
    return Graph(versions, stored, {each.blob for each in blobs if each.missing and each.problem is Problem.LOST})


def _read_blob(tx: Tx, blob: Blob, start: int, end: int) -> Iterator[bytes]:
    stored = content.find(tx, blob)
    for offset in range(start - start % pages.CHUNK_BYTES, end, pages.CHUNK_BYTES):
        chunk = None if stored is None else content.read_chunk(tx, stored, offset // pages.CHUNK_BYTES)
        if chunk is None:
            raise DamagedError("the stored content of a version is damaged: run `meshnode check --repair`")
        yield chunk[max(start - offset, 0) : end - offset]
