"""Result types of `adopt` and `release`."""

from __future__ import annotations

from meshnode.api.views.common import View


class AdoptedView(View, frozen=True, kw_only=True):
    """The database and tables that were adopted."""

    database: str
    tables: list[str]
    signed: int  # events created from existing rows
    readable_by_others: bool = False  # other local users can read the file, including the node's data


class ReleasedView(View, frozen=True, kw_only=True):
    """The database and tables that were released."""

    database: str
    tables: list[str]  # no longer replicated
