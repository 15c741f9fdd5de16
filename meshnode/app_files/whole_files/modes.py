"""Keep a file and its name from syncing both whole and by rows. This needs neither service."""

from pathlib import Path
from typing import Final

from meshnode.app_files.whole_files import version_table
from meshnode.errors import RegistrationError, UsageError
from meshnode.model.formatting import quoted
from meshnode.model.problems import Problem, Remedy
from meshnode.runtime.runtime import Runtime
from meshnode.store.sqlite.database import Tx
from meshnode.store.tables import adopted_files, whole_files

RELEASE_FIRST: Final = Remedy("release", after="first")


async def check_by_rows(runtime: Runtime, path: Path, schema: str) -> None:
    """Raise UsageError if a file cannot sync by rows, because it or another with that name syncs whole."""

    def check(tx: Tx) -> None:
        if whole_files.find(tx, runtime.home.path, path) is not None:
            raise UsageError(Problem("adopted", f"{path} syncs whole", RELEASE_FIRST))
        if not adopted_files.find(tx, runtime.home.path, path) and _is_name_taken(runtime, tx, schema):
            raise RegistrationError(
                f"a database syncs whole under the name {quoted(schema)}: choose `--whole` if this is the same one, "
                "and otherwise another `--schema`; to switch to rows, first release it on every device"
            )

    await runtime.storage.read(check)


def _is_name_taken(runtime: Runtime, tx: Tx, schema: str) -> bool:
    is_own = any(each.schema == schema for each in whole_files.read_all(tx))
    return is_own or bool(version_table.read(tx, schema).active_devices(runtime.membership(tx)))
