"""Keep a new file of `node.database` empty until its application has created a table.

Many applications set up only an empty file, and refuse one with unknown tables. So rounds and migration blocks run on a
*substitute*: a database in memory that has only the node's tables. The store keeps their content in between, and they
are added to the file after its first table. From then on, it is as if the file had always had them.
"""

import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager

from meshnode.app_files.adoption.state.session import Session
from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.app_files.sqlite import app_file, commits, migration_record, setup
from meshnode.app_files.sqlite.app_file import Stamp
from meshnode.store.tables.adopted_files import FileState
from meshnode.util import own_connections
from meshnode.util.paths import inode


@contextmanager
def or_substitute(session: Session, db: sqlite3.Connection) -> Iterator[sqlite3.Connection]:
    """Yield the connection, or a substitute if it is to a program's own file without tables."""
    session.has_substitute = session.options.own and app_file.is_empty(db)
    if not session.has_substitute:
        yield db
        return
    if not session.access.is_alone:
        setup.use_wal(db)  # now, because that fails while the application is writing
    with closing(
        own_connections.connect(":memory:", sqlite3, isolation_level=None, check_same_thread=False)
    ) as substitute:
        if session.state.is_empty:  # otherwise the file is new or was deleted, and the round gives it a position
            _create_tables(session, substitute)
        try:
            yield substitute
        finally:
            if app_file.read_stamp(substitute):
                _save(session, is_empty=True, record=migration_record.read_text(substitute))


def add_own_tables(session: Session, db: sqlite3.Connection) -> None:
    """Give the file the node's tables if it has just got its first. Any thread may call this."""
    state = session.state
    if not state.is_empty or app_file.is_empty(db):
        return
    with app_file.transaction(db, write=True):
        if setup.has_traces(app_file.read_catalog(db)):
            return
        record = migration_record.read(db)  # an open block writes it early to list a copy of local data
        if record and not record.open:
            return
        if state.inode == inode(session.path) and not setup.has_any_mark(app_file.schema_version(db)):
            _create_tables(session, db)
        elif state.empty_record and not record:
            # Another file has taken its place, and must be matched, but not in mid-migration.
            migration_record.write_text(db, state.empty_record)


def end(session: Session, db: sqlite3.Connection) -> None:
    """Continue in the file itself, unless `db` is a substitute."""
    if not session.has_substitute:
        add_own_tables(session, db)
        _save(session, is_empty=False, record="")


def _create_tables(session: Session, db: sqlite3.Connection) -> None:
    state = session.state
    setup.create_own_tables(db, key_columns=1)
    db.execute(commits.CREATE)
    app_file.write_stamp(db, Stamp(session.stamped_mesh, state.position, state.released_ms, b""))
    if state.empty_record and not migration_record.read_text(db):
        migration_record.write_text(db, state.empty_record)


def _save(session: Session, *, is_empty: bool, record: str) -> None:
    def job(_workspace: Workspace, state: FileState) -> None:
        state.is_empty, state.empty_record = is_empty, record

    if (is_empty, record) != (session.state.is_empty, session.state.empty_record):
        session.update(job)
