"""Parse the entries of the setting `peers`, which may belong to either transport."""

from __future__ import annotations

import re
from typing import Final

from meshnode.model.iroh_address import PREFIX, IrohAddress, parse_iroh_address_untrusted
from meshnode.net.host.addresses import Address, parse_address

_IROH: Final = re.compile(rf"(?:{PREFIX})?([0-9a-fA-F]{{64}})(,.*)?")


def parse_peer(text: str) -> Address | IrohAddress:
    """Parse `host:port`, or an iroh id with optional hints. Raises MeshError."""
    if found := _IROH.fullmatch(text):  # 64 hex digits, with an optional `iroh:` prefix and hints
        return parse_iroh_address_untrusted(PREFIX + found[1].lower() + (found[2] or ""))
    if text.startswith(PREFIX) and not text.removeprefix(PREFIX).isdigit():  # a host may be named "iroh"
        return parse_iroh_address_untrusted(text)  # malformed, so this raises with the expected form
    return parse_address(text)
