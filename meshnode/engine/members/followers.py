"""The notices about devices that have yet to follow this one into its new mesh (protocol §10.6)."""

from typing import TYPE_CHECKING, Final

from meshnode.model.formatting import quoted
from meshnode.model.membership import Member
from meshnode.model.notice_kinds import LEFT_BEHIND
from meshnode.store.log import notices
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Tx

if TYPE_CHECKING:  # read-only commands must not load the engine
    from meshnode.engine.core.context import Context

SITE_OF: Final = "left_behind:{}"  # a meta key, by the device's name


def record_notice(context: Context, tx: Tx, site: bytes, name: str) -> None:
    text = f"{quoted(name)} is still in the old mesh, and syncs with the lost device until you pair it again"
    context.record_notice(tx, LEFT_BEHIND, site, text)
    meta.write(tx, SITE_OF.format(name), site)


def end_notice(tx: Tx, member: Member) -> None:
    """End the notice about a new member. One that had to take a new key is known only by its name."""
    if notices.is_active(tx, LEFT_BEHIND, member.site):
        notices.end(tx, LEFT_BEHIND, member.site)
    elif former_site := meta.read(tx, SITE_OF.format(member.name)):
        notices.end(tx, LEFT_BEHIND, former_site)
