"""Why a row is withheld from its table.

A stored reason is free text, such as SQLite's error message, unless the node must find the row again. Such a reason
starts with a code, and `describe` turns it into text for the user.
"""

from enum import StrEnum
from typing import Final


class Cause(StrEnum):
    """The reasons for which the node retries a row by itself."""

    NO_CONTENT = "meshnode:no-content"  # a rebuild needs a large value; the row has no earlier version to show
    UNTRIED = "meshnode:untried"


_TEXTS: Final = {
    Cause.NO_CONTENT: "the content of a large value is missing or damaged",
    Cause.UNTRIED: "not tried yet: other rows of the table rolled back the whole batch",
}


def cause_of(reason: str | None) -> Cause | None:
    return next((cause for cause in Cause if reason and reason.startswith(cause)), None)


def describe(reason: str | None) -> str:
    cause, text = cause_of(reason), reason or ""
    return text if cause is None else text.replace(cause.value, _TEXTS[cause], 1)
