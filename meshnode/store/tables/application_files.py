"""The adopted files of both modes, for the code that only copies or moves them."""

from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files, whole_files

type ApplicationFile = adopted_files.AdoptedFile | whole_files.WholeFile


def read_all(tx: Tx) -> list[ApplicationFile]:
    return [*adopted_files.read_all(tx), *whole_files.read_all(tx)]


def is_archived_as_versions(file: ApplicationFile) -> bool:
    """Return whether an archive has a file only in the store. The node recreates it with its companions."""
    return isinstance(file, whole_files.WholeFile) and bool(file.companions)


def set_path(tx: Tx, file: ApplicationFile, path: str) -> None:
    (whole_files.set_path if isinstance(file, whole_files.WholeFile) else adopted_files.set_path)(tx, file.no, path)
