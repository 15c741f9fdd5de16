"""Why a row or a value of a table that syncs stays on its device."""

from enum import StrEnum
from typing import Final


class Cause(StrEnum):
    """Each value is also the code of a `TableWarning`."""

    NULL_KEY = "null-key"
    FLOAT_KEY = "float-key"
    INVALID_TEXT_KEY = "invalid-text-key"
    LARGE_KEY = "large-key"
    REPEATED_KEY = "repeated-key"
    FORGOTTEN = "forgotten-key"
    READER_EDIT = "reader-edit"
    INFINITY = "infinity"
    INVALID_TEXT = "invalid-text"
    LARGE_VALUE = "large-value"
    LONG_COLUMN_NAME = "long-column-name"


_UNSYNCABLE: Final = "unsyncable"
_OTHER_KINDS: Final = {Cause.REPEATED_KEY: "repeated-key", Cause.READER_EDIT: "unsigned"}
NOTICE_KINDS: Final = (_UNSYNCABLE, *_OTHER_KINDS.values())
"""The kinds of the notices that report these causes. Each ends with its cause."""


def notice_kind(cause: Cause) -> str:
    return _OTHER_KINDS.get(cause, _UNSYNCABLE)
