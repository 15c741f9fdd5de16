"""The rows that the store has but an adopted file does not show."""

from __future__ import annotations

from meshnode.api.interface import CONFLICTS_PER_PAGE
from meshnode.control.web.display.values import key_token
from meshnode.control.web.page_context import Web


async def hidden_rows(web: Web, table: str) -> dict[str, str]:
    """Return why each row is hidden, by its key's URL form. It can stay hidden after its conflict is closed."""
    if not (await web.reads.status()).files:  # no file is adopted
        return {}
    conflicts = await web.operations.conflicts(table, everything=True, limit=CONFLICTS_PER_PAGE)
    # `detail` says why a row is hidden. A plain conflict between two writes hides nothing from the file.
    return {key_token(each.key): each.detail for each in conflicts if each.detail and each.kind != "write"}
