"""The rows that the store has but an adopted file does not show."""

from __future__ import annotations

from typing import NamedTuple

from meshnode.api.interface import CONFLICTS_PER_PAGE
from meshnode.api.views.common import Values
from meshnode.control.web.display.values import key_token
from meshnode.control.web.page_context import Web
from meshnode.features.conflicts.versions import content_id_of


class HiddenRows(NamedTuple):
    reasons: dict[str, str]  # by the URL form of the row's key
    is_partial: bool = False  # older conflicts may name more


async def hidden_rows(web: Web, table: str, key: Values | None = None) -> HiddenRows:
    """Return why a table's rows, or those with `key`, are hidden. One can stay hidden after its conflict is closed."""
    if not (await web.reads.status()).files:  # no file is adopted
        return HiddenRows({})
    content_id = None if key is None else content_id_of(key)
    conflicts = await web.operations.conflicts(table, everything=True, limit=CONFLICTS_PER_PAGE, content_id=content_id)
    # `detail` says why a row is hidden. A plain conflict between two writes hides nothing from the file.
    reasons = {key_token(each.key): each.detail for each in conflicts if each.detail and each.kind != "write"}
    return HiddenRows(reasons, is_partial=len(conflicts) >= CONFLICTS_PER_PAGE)
