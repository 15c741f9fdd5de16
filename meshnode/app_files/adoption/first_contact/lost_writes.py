"""Tell whether a store has lost writes whose notes a checkout has cleared.

One of them may have given a key to another row, which nothing in the file would show. So each checkout leaves the
clock of its device's last event in the file. If the store has that event, it has the earlier ones too.
"""

from meshnode.app_files.adoption.state.workspace import Workspace
from meshnode.model.hlc import Hlc, clock_bytes, split_clock
from meshnode.store.log import event_log
from meshnode.store.tables.adopted_files import Queue


def last_signed(workspace: Workspace) -> bytes | None:
    """Return the clock of this device's last event, which is empty if it has none, or None if a write is unsigned."""
    if workspace.has_queued(*Queue):
        return None
    tx, site = workspace.tx, workspace.context.site
    hlc = event_log.newest(tx, workspace.context.sites.number(tx, site))
    return b"" if hlc is None else clock_bytes(hlc, site)


def may_exist(signed: bytes | None, workspace: Workspace) -> bool:
    """Return whether the store may lack a write from before the checkout that left `signed` in the file."""
    if not signed:
        return signed is None
    physical, logical, site = split_clock(signed)
    site_no = workspace.context.sites.find(workspace.tx, site)
    return site_no is None or not event_log.has_clock(workspace.tx, site_no, Hlc(physical, logical))
