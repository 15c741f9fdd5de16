"""The dashboard's pages in navigation order. See `control/web/__init__.py` for how to add one."""

from typing import Final

from meshnode.control.web.page_context import Page
from meshnode.control.web.pages import (
    activity,
    backup,
    conflicts,
    connections,
    databases,
    doctor,
    events,
    join,
    members,
    mesh,
    notices,
    revert,
    settings,
    tables,
)

PAGES: Final[tuple[Page, ...]] = (
    mesh.PAGE,
    databases.PAGE,
    members.PAGE,
    join.PAGE,
    *tables.PARTS,
    conflicts.PAGE,
    activity.PAGE,
    revert.UNDO_PAGE,
    settings.PAGE,
    backup.PAGE,
    connections.PAGE,
    doctor.PAGE,
    notices.PAGE,
    tables.PAGE,
    events.PAGE,
    *events.PARTS,
    settings.ALL_PAGE,
)
