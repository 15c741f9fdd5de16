"""Rows that lack a value which their type requires, as when an edit has arrived without its insert.

A later event may complete such a row, so live queries and change feeds report it and continue.
"""

import logging
import sys
from contextlib import suppress
from typing import Any

from meshnode.api.views.common import RowView
from meshnode.errors import RowError
from meshnode.tables.typed.row_types import MissingValueError, RowType
from meshnode.util.log_events import LogEvent, has_handler, log_event, sanitize

logger = logging.getLogger("meshnode.features.tables.partial_rows")  # logger names are stable


class PartialRows:
    """Reports the partial rows of one live query or feed: the first for each column, so that the log stays short."""

    def __init__(self) -> None:
        self._reported: set[str] = set()

    def skip(self, error: RowError) -> None:
        """Report a row that lacks a value. Raise the error if the row does not fit for another reason."""
        if not isinstance(error.__cause__, MissingValueError):
            raise error
        if error.column not in self._reported:
            self._reported.add(error.column)
            log_event(logger, logging.WARNING, LogEvent.ROW_SKIPPED, reason=str(error))
            if not has_handler(logger):
                print(f"meshnode skipped a row: {sanitize(str(error))}", file=sys.stderr)

    def hides(self, row_type: RowType[Any], row: RowView) -> bool:
        """Return whether a feed shows the row as absent, because a required column was never written."""
        try:
            if row.unmaterialized and row_type.fields and not row_type.hides(row):
                row_type.row(row)
        except RowError as error:
            with suppress(RowError):  # `Change.row` raises any other error
                self.skip(error)
                return True
        return False
