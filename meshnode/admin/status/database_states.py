"""Exchange the state of each database with the members: publish this device's, and read theirs (protocol §21.9)."""

import asyncio
from collections import defaultdict
from typing import TYPE_CHECKING, Final

from msgspec import UNSET
from msgspec.structs import replace

from meshnode.admin.status.changes import status_change
from meshnode.api import states
from meshnode.api.views.common import AdoptedFileView, AvailableDatabaseView, DeviceStateView, table_text
from meshnode.app_files.adoption.status import has_unsigned_import, left_behind
from meshnode.app_files.whole_files import status as whole
from meshnode.app_files.whole_files import version_table
from meshnode.engine.core.schema_signing import sign_and_store
from meshnode.errors import CorruptStateError, MeshError
from meshnode.home.app_home import app_name
from meshnode.home.network_settings import SOFTWARE
from meshnode.mesh.pairing import mesh_app
from meshnode.mesh.replication.peer_status import MeshSnapshot
from meshnode.model.progress_report import name_tag
from meshnode.model.record import READER
from meshnode.model.schema_records import STATES_TABLE, DatabaseState, HistoryCut, LeftBehind, PublishedState
from meshnode.model.site import site_text
from meshnode.runtime.runtime import Runtime
from meshnode.store.delivery.site_names import changed_own_name
from meshnode.store.log import schema_records
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files, whole_files
from meshnode.util.supervisor import log_failure, report_success

if TYPE_CHECKING:  # read-only commands must not load the engine
    from meshnode.engine.core.context import Context

_REST_S: Final = 0.5  # most states that a change causes are over by then


async def follow(runtime: Runtime) -> None:
    """Publish until cancelled. An idle node neither reads nor writes."""
    storage = runtime.storage
    await _publish(runtime, even_if_unchanged=True)  # after a restore, the members have a later record than this store
    while True:
        notified, has_changed = storage.changed.listen(), status_change(runtime)
        published = await _publish(runtime)
        report_success()
        # The state of a whole file depends on its versions, which are rows. An import ends when its rows are signed.
        follows_rows = any(map(_depends_on_rows, published))
        await (notified.wait() if follows_rows else storage.changed.until(has_changed))
        await asyncio.sleep(_REST_S)


def _depends_on_rows(published: PublishedState) -> bool:
    is_whole = published.file is None and published.state != DatabaseState.RELEASED
    return is_whole or published.state == DatabaseState.UNSENT


async def publish(runtime: Runtime) -> None:
    """Sign the states if they have changed. A failure is logged, and the next call tries again."""
    try:
        await _publish(runtime)
    except MeshError as error:
        log_failure("publishing database states", error)


async def _publish(runtime: Runtime, *, even_if_unchanged: bool = False) -> tuple[PublishedState, ...]:
    own_app = app_name(runtime.home.path)
    (before, now), name = await runtime.storage.read(lambda tx: (_read(runtime, tx), changed_own_name(tx)))

    def sign(context: Context, tx: Tx) -> None:
        app = mesh_app.read(tx, own_app)  # in this transaction, because pairing may just have set it
        record = HistoryCut(*STATES_TABLE, databases=now, software=SOFTWARE, name=name or UNSET, app=app or UNSET)
        sign_and_store(context, tx, record, "")

    if (now or name or own_app) and (now != before or even_if_unchanged):
        await runtime.storage.transact(sign)
        runtime.peers.log_grew()
    return now


def _read(runtime: Runtime, tx: Tx) -> tuple[tuple[PublishedState, ...], tuple[PublishedState, ...]]:
    """Return the states as they were last published, and as they are now."""
    context, home = runtime.storage.engine.context, runtime.home.path
    mesh_id, files = context.mesh_id, adopted_files.read_all(tx)
    failed = {each.database for each in runtime.supervisor.failures()}
    now = [_published_by_rows(tx, mesh_id, each, has_failed=str(home / each.path) in failed) for each in files]
    for each in whole_files.read_all(tx):
        state, version = whole.own_state(tx, home, context.membership, each)
        state = DatabaseState.PAUSED if str(home / each.path) in failed else state
        now.append(PublishedState(name_tag(mesh_id, each.schema), state, version=version))
    record = schema_records.cut_by(tx, context.site, *STATES_TABLE)
    before = record.databases if record and record.databases else ()
    in_use = {each.schema for each in now}
    released = [replace(each, state=DatabaseState.RELEASED, left="") for each in before if each.schema not in in_use]
    return before, (*now, *released)


def _published_by_rows(tx: Tx, mesh_id: bytes, file: adopted_files.AdoptedFile, *, has_failed: bool) -> PublishedState:
    tag = name_tag(mesh_id, file.options.schema)
    state = DatabaseState.PAUSED if has_failed else _state_by_rows(tx, file)
    return PublishedState(tag, state, file.no, left=left_behind(file.state).value)


def _state_by_rows(tx: Tx, file: adopted_files.AdoptedFile) -> DatabaseState:
    """Return a file's state. A few rows that are on their way do not count, or every write would sign two records."""
    if not file.state.problem:
        return DatabaseState.UNSENT if has_unsigned_import(tx, file) else DatabaseState.CURRENT
    if file.state.wait in states.WAITS_FOR_APPLICATION:
        return DatabaseState.OPEN
    return DatabaseState.BEHIND if file.state.wait in states.WAITS_FOR_DATA else DatabaseState.PAUSED


def device_states(mesh: MeshSnapshot, database: AdoptedFileView | AvailableDatabaseView) -> list[DeviceStateView]:
    """Return the state of a database on each other member."""
    try:
        return [*map(_Database(mesh, database).on_device, mesh.active_others())]
    except CorruptStateError:  # `check` and `doctor` report the damage, and status must still answer
        sites = mesh.active_others()
        return [DeviceStateView(site_text(each), mesh.name_of(each), False, DatabaseState.UNKNOWN) for each in sites]


class _Database:
    """Recognizes a database in the members' records."""

    def __init__(self, mesh: MeshSnapshot, file: AdoptedFileView | AvailableDatabaseView) -> None:
        self._mesh = mesh
        self._file = file
        self._tag = name_tag(meta.read_bytes(mesh.tx, meta.MESH_ID), file.schema)
        self._versions = version_table.read(mesh.tx, file.schema)
        tables = defaultdict[tuple[bytes, int], set[str]](set)  # by site and file number
        for site, each in schema_records.definitions(mesh.tx):
            if each.schema == file.schema and each.file and not each.removed:
                tables[site, each.file.file] |= {each.table, each.file.name, table_text(each.schema, each.table)}
        # Several files that sync by rows can share a schema name, so their tables tell them apart.
        self._unrelated = {key for key, names in tables.items() if file.tables and names.isdisjoint(file.tables)}
        self._added_on = {site for site, _ in tables.keys() - self._unrelated}

    def on_device(self, site: bytes) -> DeviceStateView:
        mesh, record = self._mesh, self._record_of(site)
        has_added = site in self._versions.devices.values() or (record is None and site in self._added_on)
        state = DatabaseState.UNKNOWN if has_added else DatabaseState.NOT_ADDED
        is_open, left = False, LeftBehind.NOTHING
        for each in record.databases if record and record.databases else ():
            if each.schema == self._tag and (site, each.file) not in self._unrelated:
                state, is_open, left = self._interpret(each), each.state == DatabaseState.OPEN, LeftBehind(each.left)
        if mesh.membership.by_site[site].role == READER:  # what it writes is not meant to arrive
            left = LeftBehind.NOTHING
        return DeviceStateView(
            site=site_text(site),
            name=mesh.name_of(site),
            linked=mesh.state_of(site).linked,
            state=state.value,
            reported_ms=min(record.issued.physical, mesh.now_ms) if record else None,
            is_open=is_open,
            via=mesh.live_relay_to(site),
            left_behind=left.value,
        )

    def _record_of(self, site: bytes) -> HistoryCut | None:
        """Return a member's record, unless the member now runs another release, which may never replace it."""
        mesh = self._mesh
        record, hello = schema_records.cut_by(mesh.tx, site, *STATES_TABLE), mesh.rows.get(site)
        is_outdated = record and hello and mesh.state_of(site).linked and hello.software != record.software
        return None if is_outdated else record

    def _interpret(self, published: PublishedState) -> DatabaseState:
        """Correct a member's own view, which cannot account for the versions that have not reached it or left it."""
        state, graph = DatabaseState(published.state), self._versions.graph
        if state is not DatabaseState.RELEASED and (published.file is None) != self._file.whole:
            return DatabaseState.OTHER_MODE
        if not self._file.whole or state in (DatabaseState.PAUSED, DatabaseState.RELEASED, DatabaseState.UNKNOWN):
            return state
        if len(graph.sides) > 1:  # neither side has to catch up with the other
            return DatabaseState.CONFLICT
        if graph.current is None or state is DatabaseState.UNSENT:
            return state
        if any((each.hlc, each.digest) == (published.version, graph.current.digest) for each in graph.rows):
            return state
        is_newer = published.version > max(each.hlc for each in graph.rows)
        return DatabaseState.UNSENT if is_newer else DatabaseState.BEHIND
