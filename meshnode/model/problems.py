"""Problems as values, which each interface renders in its own way.

A terminal shows `str(problem)`, the dashboard shows `description` and a button, and an application shows `text`.
"""

from typing import Final

from msgspec import Struct

# The codes of an adopted file's problems on which the node itself acts
LACKS_ROWS: Final = "lacks-rows"  # it has lost a table, and its other tables still sync
WRONG_ORDER: Final = "wrong-order"  # a profile's stand-in for a collation does not fit an index

LEAVES_MEMBERS: Final = "leaves-members"  # a join needs the confirmation `leave_members`


class Remedy(Struct, frozen=True):
    """The command that ends a problem, and the words around it in a terminal."""

    command: str  # without the program's name
    before: str = "run"
    after: str = ""

    def __str__(self) -> str:
        return f"{self.before} `meshnode {self.command}` {self.after}".strip()


class Problem(Struct, frozen=True):
    """Something that keeps data from syncing, or that needs a decision. Match on `code`, since texts may change."""

    code: str
    text: str  # in English, without commands or a full stop
    remedy: Remedy | None = None
    data: dict[str, str | int] = {}  # what it is about, such as "database", "table", "device" or "count"
    detail: str = ""  # the underlying error's message, which may name commands
    is_severe: bool = False
    call: str = ""  # in a `SyncStatus`, the Python call that ends the problem, if one does

    @property
    def description(self) -> str:
        """The text and the detail, without the remedy."""
        return ": ".join(filter(None, (self.text, self.detail)))

    def __str__(self) -> str:
        return f"{self.description}: {self.remedy}" if self.remedy else self.description


def as_problem(reason: Problem | Exception | str) -> Problem:
    """Return the problem that an error was raised with. A mere message gets the code "other", and is in `detail`."""
    found = reason.args[0] if isinstance(reason, Exception) and reason.args else reason
    return found if isinstance(found, Problem) else Problem("other", "", detail=str(reason))


def addressed(code: str, option: str) -> str:
    """Add the option that selects a node, such as `--app diary`, if `code` is a command that uses one."""
    program, _, command = code.partition(" ")
    uses_node = program == "meshnode" and command[:1].islower() and not command.startswith(("demo", "help"))
    return f"meshnode {option} {command}" if option and uses_node else code
