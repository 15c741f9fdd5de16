"""The names of the transports, and the form of a relay's URL (protocol §7)."""

import re
from typing import Final

from meshnode.limits import RELAY_URL_CHARS
from meshnode.model.problems import Problem

TRANSPORT_QUIC: Final = "quic"
TRANSPORT_IROH: Final = "iroh"
TRANSPORT_HYPERSWARM: Final = "hyperswarm"
TRANSPORTS: Final = (TRANSPORT_QUIC, TRANSPORT_HYPERSWARM, TRANSPORT_IROH)
# The transports with their own handshake, and so their own binding and pairing. Hyperswarm only carries QUIC's.
BINDING_TRANSPORTS: Final = (TRANSPORT_QUIC, TRANSPORT_IROH)
HYPERSWARM_ON: Final = "on"  # any other state than these two describes a problem
HYPERSWARM_CONNECTING: Final = "connecting"
_CHECK_UDP: Final = "check that outgoing UDP is allowed, and the setting `hyperswarm_bootstrap`"
HYPERSWARM_NO_DHT: Final = Problem("no-dht", "the DHT does not answer", detail=_CHECK_UDP)
PUBLIC_RELAYS: Final = "public"  # in the setting `iroh_relays`, stands for iroh's own list

_RELAY: Final = re.compile(r"https?://(?:[A-Za-z0-9._-]+|\[[0-9A-Fa-f:.]+\])(?::([0-9]{1,5}))?(?:/[A-Za-z0-9._~/-]*)?")


def is_relay_url(text: str) -> bool:
    """Return whether the text is an HTTP or HTTPS URL without credentials or a query."""
    found = _RELAY.fullmatch(text) if len(text) <= RELAY_URL_CHARS else None
    return found is not None and (found[1] is None or 0 < int(found[1]) < 2**16)  # group 1 is the port
