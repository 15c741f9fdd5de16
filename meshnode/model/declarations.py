"""The arguments of `node.database`, as they are stored with the file."""

from collections.abc import Iterable

from msgspec import Struct

from meshnode.model.collations import fold_case
from meshnode.model.profiles import Profile, match


class Declarations(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Each name is `table` or `table.column`, and need not exist yet."""

    local: tuple[str, ...] = ()
    synced: tuple[str, ...] = ()
    merge: dict[str, str] = {}  # an empty rule ends an earlier one
    profile: Profile | None = None  # the last one passed; what it keeps local stays so under any member's profile
    once_local: tuple[str, ...] = ()  # declared by any release on this device, so that a downgrade shares nothing
    keyless: tuple[str, ...] = ()  # the tables that had no key, and so were local, before the first declarations
    id_block: int | None = None  # the last one passed
    has_setup: bool = False  # the file cannot be used until the program has passed its function again

    def keeps_local(self, table: str, column: str = "") -> bool:
        """Return whether the program's own list has a table or column, or had it and has not released it."""
        if covers(self.local, table, column):
            return True
        return covers(self.once_local, table, column) and not covers(self.synced, table, column)

    def rules(self, table: str, columns: Iterable[str]) -> dict[str, str]:
        """Return the merge rule of each of these columns that has one."""
        return {each: rule for each in columns for name, rule in self.merge.items() if covers([name], table, each)}


def covers(names: Iterable[str], table: str, column: str = "") -> bool:
    """Return whether a declared name stands for a table, or with `column` for that column. Case is ignored."""
    subject = fold_case(f"{table}.{column}" if column else table)
    return any(name.count(".") == subject.count(".") and match(fold_case(name), subject) is not None for name in names)
