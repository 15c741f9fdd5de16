"""Result types that describe how devices define a table."""

from msgspec import Struct


class MismatchView(Struct, frozen=True, kw_only=True):
    """A difference between this device's definition of a table and another member's."""

    kind: str  # "table" or "column" (one side lacks it), "name", "key" or "type"
    table: str
    column: str = ""  # empty if the difference concerns the whole table
    site: str = ""  # the other member; empty if it is not known
    name: str = ""
    here: str = ""  # what this device has; empty if it has nothing
    there: str = ""  # what the other member has
    message: str
    advice: str
    fix_elsewhere: bool = False  # only the other member can follow the advice


class RemovedTableView(Struct, frozen=True, kw_only=True):
    """A table that this device no longer replicates. Its rows are still in the database."""

    table: str
    warnings: list[str] = []  # names the members that had not received all of its events
