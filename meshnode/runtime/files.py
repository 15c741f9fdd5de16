"""The interface through which services keep adopted files current, and its implementation for a node without any."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final, Protocol

from meshnode.home.database_file import DatabaseFile

if TYPE_CHECKING:  # read-only commands do not load the engine
    from meshnode.engine.apply.local_changes import LocalChange
    from meshnode.engine.core.context import Context
    from meshnode.store.sqlite.database import Tx

FLUSH_S: Final = 5.0  # how long a call waits for a file that has a backlog


class Files(Protocol):
    """The adopted files. Implemented by `AdoptionService` and `NoFiles`."""

    @property
    def commits(self) -> Counter[str]:
        """By table, how often the applications' writes have been captured."""

    async def flush(self, seconds: float = FLUSH_S) -> dict[str, str]:
        """Bring the store and the files up to date with each other. Return why a file is not, by path."""

    def begin_closing(self) -> None:
        """Leave long checkouts and a final bulk write for the next start. `flush` still signs other writes."""

    async def unfinished(self) -> dict[str, str]:
        """Return what `flush` would, from the work of the files' own tasks."""

    async def note_blob_writes(self) -> None:
        """Let the next `flush` include the blobs that were written in place. It reads all blobs of a changed file."""

    async def flush_tables(self, tables: Iterable[tuple[str, str]]) -> None:
        """Do as much of `flush` as a write to these tables needs. That is nothing if no file can have one of them."""

    async def primary_file(self) -> DatabaseFile | None:
        """Return the adopted file that stands for the node's database, or None."""

    async def adopt_if_in_file(self, table: str, *, own_numbers: bool, table_class: str | None) -> bool:
        """Adopt a table that the application created in the primary file, and return whether it is there."""

    def refuses_edit(self, table_no: int, row: Mapping[str, object], cells: Mapping[str, object]) -> bool:
        """Return whether these cells would make a valid row break a constraint of its file."""

    def sibling_writes(self, context: Context, tx: Tx, changes: Sequence[LocalChange]) -> list[LocalChange]:
        """Return the writes to siblings and parents that must be signed with these changes, under `part_of`."""

    def dropped_columns(self, table_no: int, names: set[str]) -> set[str]:
        """Return those of a table's columns that its file lacks since a migration. The store keeps them."""


class NoFiles:
    """Nothing is adopted, or the node is open only for reading."""

    @property
    def commits(self) -> Counter[str]:
        return Counter()

    async def flush(self, seconds: float = FLUSH_S) -> dict[str, str]:
        return {}

    def begin_closing(self) -> None:
        pass

    async def unfinished(self) -> dict[str, str]:
        return {}

    def dropped_columns(self, table_no: int, names: set[str]) -> set[str]:
        return set()

    def refuses_edit(self, table_no: int, row: Mapping[str, object], cells: Mapping[str, object]) -> bool:
        return False

    def sibling_writes(self, context: Context, tx: Tx, changes: Sequence[LocalChange]) -> list[LocalChange]:
        return []

    async def note_blob_writes(self) -> None:
        pass

    async def flush_tables(self, tables: Iterable[tuple[str, str]]) -> None:
        pass

    async def primary_file(self) -> DatabaseFile | None:
        return None

    async def adopt_if_in_file(self, table: str, *, own_numbers: bool, table_class: str | None) -> bool:
        return False
