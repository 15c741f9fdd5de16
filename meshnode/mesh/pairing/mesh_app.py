"""The application that a mesh belongs to, which keeps another application's devices from joining (protocol §10.7).

Members publish its name with their states. A node without a name of its own, such as a relay, takes it from them.
"""

from typing import TYPE_CHECKING

from msgspec.structs import replace

from meshnode.engine.core.schema_signing import sign_and_store
from meshnode.model.schema_records import STATES_TABLE, HistoryCut
from meshnode.store.log import schema_records
from meshnode.store.sqlite.database import Tx

if TYPE_CHECKING:  # keeps read-only commands fast
    from meshnode.engine.core.context import Context


def read(tx: Tx, own_app: str) -> str:
    """Return this node's `own_app`, or else the name that a member has published, or else ""."""
    if own_app:
        return own_app
    return next((cut.app for _, cut in schema_records.cuts_of(tx, *STATES_TABLE) if cut.app), "")


def published_by(tx: Tx, site: bytes) -> str:
    """Return the name that one member has published, or ""."""
    states = schema_records.cut_by(tx, site, *STATES_TABLE)
    return states.app if states and states.app else ""


def publish(context: Context, tx: Tx, app: str) -> list[bytes]:
    """Publish the name, if there is one. Return the records that tell it to a new member."""
    if not app:
        return []
    states = schema_records.cut_by(tx, context.site, *STATES_TABLE)
    states = states or HistoryCut(*STATES_TABLE, databases=())
    if states.app != app:
        sign_and_store(context, tx, replace(states, app=app), "")
    return schema_records.raw_cut_by(tx, context.site, *STATES_TABLE)
