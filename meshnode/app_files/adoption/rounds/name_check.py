"""Check a file's name in the mesh against the files that become known after its adoption.

That happens if it was adopted before pairing, or offline. A name that the user has chosen is never checked.

| The file                         | Foreign files under its name      | Result                                   |
|----------------------------------|-----------------------------------|------------------------------------------|
| Has not signed any row           | Any                               | It is named again, as by `adopt`         |
| Has signed rows, and no partner  | Have written to one of its tables | The same. Its rows are signed again      |
|                                  | Have not                          | It moves only to a partner's name        |
| Has a partner                    | Have written to one of its tables | It pauses until the user chooses a name  |
|                                  | Have not                          | Nothing                                  |
"""

import sqlite3
from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from meshnode.app_files.adoption.adopting import joining
from meshnode.app_files.adoption.state.questions import QuestionError
from meshnode.app_files.adoption.state.session import FileChangedError, Session
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.model.fingerprint import Fingerprint, Match
from meshnode.model.formatting import quoted
from meshnode.model.notice_kinds import RENAMED
from meshnode.model.schema_records import FileId
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import whole_files
from meshnode.store.tables.adopted_files import FileOptions, FileState, Question
from meshnode.tables.definitions import naming
from meshnode.tables.definitions.databases import MeshFile
from meshnode.tables.definitions.naming import Candidate, Choice


class _Survey(NamedTuple):
    """The file, and what else the mesh has."""

    ours: Candidate
    published: list[MeshFile]  # the file as the members know it under its name, if they do
    others: list[MeshFile]
    in_use: set[str]  # the names that it cannot take

    def choose(self, tx: Tx, current: str, joins_at: Match | None = None) -> Choice:
        ours = self.ours if joins_at is None else replace(self.ours, joins_at=joins_at)
        return naming.choose(tx, ours, self.others, in_use=self.in_use, current=current)

    def choose_other(self, tx: Tx, current: str) -> Choice:
        return naming.choose_other(tx, self.ours, self.others, in_use=self.in_use, current=current)


class NameCheck:
    """Checks one file in each round. It compares the schemas again only if one has changed."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._fingerprints: Sequence[Fingerprint] = [Fingerprint()]
        self._read_at: tuple[int, FileOptions] | None = None
        self._foreign: tuple[Candidate, list[MeshFile]] | None = None  # as of the last check
        self._passed: object = None  # the inputs of the last check, if it changed nothing

    def read(self, db: sqlite3.Connection) -> None:
        """Describe the file, if its schema has changed. It counts as empty until a round has found its tables."""
        session, options = self._session, self._session.options
        if options.joins_at is not None and self._read_at != (session.schema_version, options):
            synced = set(options.tables) - set(options.created)
            self._fingerprints = joining.read_fingerprints(db, synced) if synced else [Fingerprint()]
            self._read_at = session.schema_version, options

    def follow(self, workspace: Workspace, state: FileState) -> bool:
        """Move the file to another name if need be, and return whether it was. Raises QuestionError."""
        session = self._session
        if session.options.joins_at is None:
            if state.table_names is None and state.pristine:  # it is new, and has yet to be read
                joining.join_all(workspace.context, workspace.tx, state, session.options.schema)
            return False
        name = self._choose(workspace, state)
        if name == session.options.schema or state.planned is not None:  # an interrupted checkout is resolved first
            return False
        sample = f"{session.path} now syncs under the name {quoted(name)}, apart from other applications' databases"
        workspace.context.record_notice(workspace.tx, RENAMED, None, sample)
        joining.move(workspace.context, workspace.tx, session.read_file(workspace.tx)._replace(state=state), name)
        return True

    def verify(self, workspace: Workspace, state: FileState) -> None:
        """Stop a checkout if foreign rows have arrived in this round. Raises FileChangedError or QuestionError."""
        options = self._session.options
        if options.joins_at is not None and self._choose(workspace, state) != options.schema:
            raise FileChangedError

    def _choose(self, workspace: Workspace, state: FileState) -> str:
        name = self._session.options.schema
        if self._passed == self._inputs(workspace):
            return name
        choice = self._judge(workspace, state)
        if choice.similar:
            raise QuestionError(naming.question(choice), Question.NAME)
        # Partners that were found just now are not stored yet, and the transaction may still fail.
        if choice.name == name and state.partners == self._session.state.partners:
            self._passed = self._inputs(workspace)
        return choice.name

    def _inputs(self, workspace: Workspace) -> object:
        """Return all that a check depends on."""
        tx, name = workspace.tx, self._session.options.schema
        events = [*naming.shared_table_events(tx, *self._foreign)] if self._foreign else []
        may_sync_whole = workspace.context.tables.entry(tx, name, whole_files.TABLE).registered
        return self._read_at, workspace.mesh.generation, events, may_sync_whole and workspace.context.next_position

    def _judge(self, workspace: Workspace, state: FileState) -> Choice:
        """Apply the module's table, and record the file's partners."""
        tx, name = workspace.tx, self._session.options.schema
        survey = self._survey(workspace, state)
        if not self._fingerprints[0].tables:  # an empty file has no evidence but its file name
            return Choice(name) if survey.published else survey.choose(tx, name)

        partners, foreign = naming.neighbors(survey.ours, survey.others, name)
        self._foreign = survey.ours, foreign
        joining.add_partners(state, (each for each in partners if each.is_active))
        is_mixed = naming.is_mixed(tx, survey.ours, foreign)
        if any(each.is_active or each.id in state.partners for each in partners):
            return survey.choose_other(tx, name)._replace(similar=name) if is_mixed else Choice(name)
        if survey.published and not foreign:
            return Choice(name)

        if any(naming.shared_table_events(tx, survey.ours, survey.published)):  # it has signed rows
            choice = survey.choose(tx, name)
            blocks_whole_files = any(each.is_whole and each.devices > 1 for each in foreign)  # one would move instead
            return choice if is_mixed or blocks_whole_files or not choice.is_new else Choice(name)

        choice = survey.choose(tx, name, self._session.options.joins_at)
        if choice == Choice(name) and not partners:  # the user has said that the mesh has this database
            joining.add_partners(state, foreign)
        return choice

    def _survey(self, workspace: Workspace, state: FileState) -> _Survey:
        session, tx, name = self._session, workspace.tx, self._session.options.schema
        file_id = FileId(workspace.context.site, session.file_no)
        files = [each for each in joining.known_files(workspace.context, tx) if each.is_active or not each.is_whole]
        own = [each for each in files if each.id == file_id]
        published = [each for each in own if each.name == name and each.tables]
        ours = Candidate(
            file_name=session.path.name,
            fingerprints=[*self._fingerprints, *(found for each in published for found in each.fingerprints)],
            whole=False,
            id=file_id,
            partners=state.partners,
        )
        former_names = {each.name for each in own} - {name}
        in_use = joining.names_in_use(tx, besides=session.file_no) | former_names
        return _Survey(ours, published, [each for each in files if each.id != file_id], in_use)
