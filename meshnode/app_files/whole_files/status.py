"""Describe whole files for `status`, `wait`, `check` and `doctor`. This does not open them, or load the engine."""

import shlex
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from meshnode.api import states
from meshnode.api.views.common import AdoptedFileView, AvailableDatabaseView
from meshnode.app_files.whole_files import inspection, snapshots, state, version_table
from meshnode.app_files.whole_files.snapshots import stamps_of
from meshnode.app_files.whole_files.state import Defect, FileState, Reading, Step
from meshnode.app_files.whole_files.version_table import VersionTable, device_names
from meshnode.app_files.whole_files.versions import Content, Graph, Version, before_plain_edits
from meshnode.model.fingerprint import Fingerprint, Match, compare
from meshnode.model.formatting import first_names, quoted
from meshnode.model.hlc import ZERO, Hlc
from meshnode.model.membership import Membership
from meshnode.model.notice_kinds import NEWER_VERSION
from meshnode.model.problems import Problem, Remedy, as_problem
from meshnode.model.record import READER
from meshnode.model.schema_records import DatabaseState
from meshnode.store.log import schema_records
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files, whole_files
from meshnode.store.tables.adopted_files import Question, Wait
from meshnode.store.tables.whole_files import WholeFile

ROWS_REMOVED: Final = "rows-removed"

_DEFECTS: Final = {
    Defect.MISSING: "it is missing",
    Defect.EMPTY: "it has been emptied",
    Defect.DAMAGED: "it is damaged, or is not a database",
    Defect.INCOMPLETE: "one of its files is missing or has been emptied",
}
_TAKE_MESH: Final = Remedy("adopt", after="again with `--existing replace` to get the other devices' version")
_TAKE_EITHER: Final = Remedy("adopt", after=f"{_TAKE_MESH.after}, or with `--existing edited` to send this one")
_NOT_SENT: Final = Problem("unsent", "it has changes that have not been sent yet")
_NOT_CHECKED: Final = Problem("unchecked", "it has not been checked for changes yet")
_NO_VERSION: Final = Problem("awaits-peer", "no version has arrived from another device yet")
_CONFLICT: Final = Problem("conflict", "it was changed on several devices", Remedy("conflicts", "choose a side with"))


class _Assessment(NamedTuple):
    state: str
    problem: Problem | None = None
    wait: Wait = Wait.NONE
    may_open: bool = False
    question: Question = Question.NONE


def file_views(tx: Tx, home: Path, membership: Membership) -> list[AdoptedFileView]:
    """Describe each whole file, as far as the store and the file's stamp tell."""
    return [_file_view(tx, home, membership, file) for file in whole_files.read_all(tx)]


def _file_view(tx: Tx, home: Path, membership: Membership, file: WholeFile) -> AdoptedFileView:
    path, table = home / file.path, version_table.read(tx, file.schema)
    known = state.recognized(state.load(tx, file), table.graph)
    found = _assess(tx, membership, file.paths(home), known, table)
    if blocked := mixed_modes(tx, membership, file.schema) or table.problem:
        found = _Assessment(states.PAUSED, as_problem(blocked))
    elif known.error and found.problem and found.state == states.SYNCING:
        detail = f"{known.holder or 'a program'} has it open" if known.wait is Wait.CLOSE else known.error
        problem = replace(found.problem, detail=detail)
        found = found._replace(state=states.IN_USE if known.wait else states.PAUSED, problem=problem, wait=known.wait)
    return AdoptedFileView(
        database=str(path),
        schema=file.schema,
        whole=True,
        companions=[str(home / each) for each in file.companions],
        version=known.base.id if known.base else "",
        own_state=found.state,
        problem=str(found.problem or ""),
        cause=found.problem,
        waits_for=found.wait.value,
        question=found.question.value,
        may_open=found.may_open,
        backup=known.copy,
        held_by=known.holder,
        has_new_format=known.has_new_format,
    )


def own_state(tx: Tx, home: Path, membership: Membership, file: WholeFile) -> tuple[DatabaseState, Hlc]:
    """Return what the other devices are told of a file: its state, and the clock of its version."""
    view, graph = _file_view(tx, home, membership, file), version_table.read(tx, file.schema).graph
    known = state.recognized(state.load(tx, file), graph)
    version = Hlc(*known.base.hlc) if known.base else ZERO
    if view.own_state == states.PAUSED:
        return DatabaseState.PAUSED, version
    if view.own_state == states.IN_USE and view.cause and view.cause.code == NEWER_VERSION:
        return DatabaseState.OPEN, version  # the version shows that it is also behind
    if view.own_state == states.UP_TO_DATE:
        return DatabaseState.OPEN if known.is_open else DatabaseState.CURRENT, version
    is_changed = stamps_of(file.paths(home)) != known.stamps or state.next_step(known, graph) is Step.PUBLISH
    is_being_replaced = known.gives_way or known.installation is not None
    return DatabaseState.UNSENT if is_changed and not is_being_replaced else DatabaseState.BEHIND, version


def is_in_store(tx: Tx, home: Path, file: WholeFile) -> bool:
    """Return whether the files are known to have nothing but their base."""
    known = state.load(tx, file)
    is_read = stamps_of(file.paths(home)) == known.stamps
    return is_read and known.base is not None and known.reading == known.base.record.content


def unfinished_work(tx: Tx, home: Path, membership: Membership) -> dict[str, str]:
    """Return why each file differs from the mesh's version, by path."""
    return {each.database: each.problem for each in file_views(tx, home, membership) if each.problem}


def lasting_problems(tx: Tx, home: Path, membership: Membership) -> dict[str, str]:
    """Return the problems that a node cannot resolve by itself, by path. Conflicts are reported elsewhere."""
    views = file_views(tx, home, membership)
    return {each.database: each.problem for each in views if each.own_state == states.PAUSED}


def available_files(tx: Tx, membership: Membership) -> list[AvailableDatabaseView]:
    """Return the files that other members sync whole, and this device does not."""
    own = {file.schema for file in whole_files.read_all(tx)}
    tables = [each for each in version_table.read_all(tx) if each.schema not in own]
    names = device_names(tx, membership) if tables else {}
    return [
        AvailableDatabaseView(
            tables=[],
            devices=sorted(names[site] for site in sites),
            schema=each.schema,
            whole=True,
            file_name=each.graph.file_name,
            companions=each.graph.companions,
        )
        for each in tables
        if (sites := each.active_devices(membership))
    ]


def forgotten_whole(tx: Tx, home: Path, membership: Membership) -> dict[str, str]:
    """Return what to do about each file that is adopted by rows under a name that others sync whole, by path."""
    available = {each.schema: each for each in available_files(tx, membership)}
    return {
        str(home / file.path): f"{found.description}, but this file was adopted by rows: release it, then run "
        f"`meshnode adopt FILE --schema {shlex.quote(found.schema)} --whole --existing replace`"
        for file in adopted_files.read_all(tx)
        if (found := available.get(file.options.schema))
    }


def mixed_modes(tx: Tx, membership: Membership, schema: str) -> str:
    """Return why a file cannot sync whole under a schema name: a member syncs a file's rows under it. Or return ""."""
    for site, each in schema_records.definitions(tx):
        if each.schema == schema and each.file and not each.removed and membership.retired(site) is None:
            name = device_names(tx, membership).get(site, "another device")
            return (
                f"{name} syncs a database by rows under the name {quoted(schema)}, so none can sync whole under it: "
                "release one of them, or choose another name with `--schema`"
            )
    return ""


def foreign_warning(file: str, fingerprint: Fingerprint, version: Version, advice: str) -> str:
    """Return a warning if a file and a version belong to different applications, or else ""."""
    if compare(fingerprint, version.fingerprint) is not Match.DIFFERENT:
        return ""
    return (
        f"{file} seems to belong to another application than {quoted(version.record.file_name)}, which syncs under "
        f"the same name. If so, {advice}"
    )


def loss_notice(graph: Graph, base: Version | None, content: Content, copies: Mapping[Path, Path | None]) -> str:
    """Name the tables that new content has halved, or return "". `copies` has that of each file, if it differs.

    A renamed table and an emptied work queue are left out. Both are inferred, so the version before is kept anyway.
    """
    losses, files = [], list(copies.items())
    for file_no, key, before, after in content.losses_since(base.record.content) if base else ():
        (path, copy), what = files[file_no], "lines"
        if copy and content.files[file_no].is_database:
            with inspection.open_copy(copy) as db:
                name = inspection.table_names(db).get(key)
                if name and not after and inspection.is_work_queue(db, name):
                    continue
            what = f"rows of {quoted(name)}" if name else "rows of a dropped table"
        losses.append(f"{before - after:,} of {before:,} {what} in {snapshots.name_of(path)}")
    if base is None or not losses:
        return ""
    text = (
        f"a version has removed {first_names(losses, 3)}. If that was a mistake, `meshnode revert {base.id}` undoes "
        "it and all later changes"
    )
    if (earlier := before_plain_edits(base, graph.versions)).digest != base.digest:
        text += f", and `meshnode revert {earlier.id}` also the edit of a related file that may have caused it"
    return text


def _other_files(content: Content) -> Problem:
    """Describe a version that has more or fewer files than this device has named."""
    names = ", ".join(quoted(each.name) for each in content.parts)
    text = f"the other devices sync {names or 'only one file'}, but a different set of files was added here"
    remedy = Remedy("adopt", after="again with `--with` for each that is lacking; to leave one out, release it first")
    return Problem("other-files", text, remedy)


def warnings(tx: Tx) -> list[str]:
    """Return the warnings about replaced files, for as long as their copies exist."""
    known = (state.load(tx, file) for file in whole_files.read_all(tx))
    return [each.warning for each in known if each.warning and Path(each.copy).exists()]


def defect_problem(defect: Defect) -> Problem:
    return Problem(f"file-{defect.name.lower()}", _DEFECTS[defect], _TAKE_MESH, detail="put it back, or replace it")


def _assess(
    tx: Tx, membership: Membership, paths: Sequence[Path], known: FileState, table: VersionTable
) -> _Assessment:
    """Say what a file is waiting for, and whether changing it now would be safe."""
    graph, stamps = table.graph, stamps_of(paths)
    step = state.next_step(known, graph)
    if known.installation and step is Step.PAUSE:
        old = " and ".join(known.installation.copies) or (known.base and f"version {known.base.id}")
        text = "its files may not match each other, since they were changed after an interrupted update"
        detail = f"the new files are kept in version {known.installation.version.id}"
        problem = Problem("mixed-files", text, _TAKE_EITHER, detail=f"{detail}, the old in {old}" if old else detail)
        return _Assessment(states.PAUSED, problem, question=Question.EXISTING)
    if known.installation:
        return _Assessment(states.SYNCING, Problem(NEWER_VERSION, "a newer version is being written"))
    if len(graph.sides) > 1 and step is not Step.PAUSE:
        return _Assessment(states.CONFLICT, _CONFLICT)
    if known.base is not None and not stamps[0].database:
        return _paused(Defect.MISSING)
    if step is Step.PAUSE:
        is_read = stamps == known.stamps and not (known.reading is Defect.DAMAGED and known.may_need_repair)
        return _paused(known.reading, _faults(paths, known)) if is_read else _Assessment(states.SYNCING, _NOT_CHECKED)
    is_newest = graph.current is None or (known.base is not None and known.base.digest == graph.current.digest)
    if stamps != known.stamps and not known.gives_way:
        return _Assessment(states.SYNCING, _NOT_SENT, may_open=is_newest and known.base is not None)
    own = membership.by_site.get(meta.read_bytes(tx, meta.SITE))
    if step is Step.PUBLISH and own is not None and own.role == READER:
        problem = Problem("reader-edits", "it was changed here, and a reader cannot send changes", _TAKE_MESH)
        return _Assessment(states.PAUSED, problem, question=Question.EXISTING)
    if step in (Step.PUBLISH, Step.STORE_AGAIN):
        return _Assessment(states.SYNCING, _NOT_SENT, may_open=is_newest)
    if graph.current is None:
        return _Assessment(states.SYNCING, _NO_VERSION, Wait.PEER)
    if step is Step.NOTHING:
        return _Assessment(states.UP_TO_DATE, may_open=True)
    if step is Step.AWAIT_FILES:
        return _Assessment(states.PAUSED, _other_files(graph.current.record.content))
    newer = f"a newer version from {device_names(tx, membership).get(graph.current.site, 'another device')}"
    if step is Step.AWAIT_CONTENT:
        problem = Problem("awaits-content", f"{newer} has not arrived completely")
        return _Assessment(states.SYNCING, problem, Wait.CONTENT)
    return _Assessment(states.SYNCING, Problem(NEWER_VERSION, f"{newer} is not in the file yet"))


def _faults(paths: Sequence[Path], known: FileState) -> str:
    """Say which of several files has a defect, as far as that is known."""
    files = zip(paths, known.digests, strict=False) if len(paths) > 1 else ()
    return ", ".join(f"{path} is {found}" for path, found in files if found in _DEFECTS)


def _paused(reading: Reading, faulty_files: str = "") -> _Assessment:
    if isinstance(reading, Defect):
        problem = defect_problem(reading)
        problem = replace(problem, text=faulty_files or problem.text)
    elif reading.has_rows:
        text = "it may be another database now, since it was lost, damaged or replaced"
        if reading.parts:
            text = f"one of {first_names([quoted(each.name) for each in reading.parts])} was lost, damaged or replaced"
        problem = Problem("file-replaced", text, _TAKE_EITHER)
    else:
        problem = Problem("no-rows", "it has no rows any more", _TAKE_EITHER)
    return _Assessment(states.PAUSED, problem, question=Question.EXISTING)
