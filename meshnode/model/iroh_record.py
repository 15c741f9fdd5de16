"""A site's signed statement of its iroh address (profile §23)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from meshnode.codec import cbor, cose
from meshnode.errors import CodecError, MalformedError
from meshnode.model.iroh_address import IrohAddress, parse_iroh_address_untrusted
from meshnode.model.record import split_record_untrusted
from meshnode.model.site import SiteKey

CONTENT_TYPE: Final = "sovm/ssp-iroh-address-v1"


class IrohRecord(msgspec.Struct, frozen=True):
    """A verified record and its exact bytes. `address` is None if the site has stopped using iroh."""

    site: bytes
    address: IrohAddress | None
    issued: int
    data: bytes


def seal_iroh_record(key: SiteKey, mesh_id: bytes, address: IrohAddress | None, issued: int) -> IrohRecord:
    """Sign this site's address, or with None the statement that it has none."""
    payload = cbor.encode({"address": "" if address is None else address.text(), "issued": issued})
    data = cose.seal(CONTENT_TYPE, key.site, payload, external_aad=mesh_id, sign=key.sign)
    return IrohRecord(key.site, address, issued, data)


def open_iroh_record_untrusted(data: bytes, mesh_id: bytes, key_of: Callable[[bytes], bytes | None]) -> IrohRecord:
    """Verify and parse a record. Raises EnvelopeError."""
    envelope = split_record_untrusted(data, (CONTENT_TYPE,))
    cose.check_envelope(envelope, external_aad=mesh_id, key_of=key_of)
    try:
        fields = cbor.decode_untrusted(envelope.payload)
    except CodecError as error:
        raise MalformedError(str(error)) from None
    if type(fields) is not dict or fields.keys() != {"address", "issued"}:
        raise MalformedError("an iroh record must have exactly the fields address and issued")
    text, issued = fields["address"], fields["issued"]
    if type(text) is not str or type(issued) is not int or not 0 <= issued < 2**63:
        raise MalformedError("an iroh record's address must be text, and issued a time")
    # An empty address withdraws the earlier one.
    return IrohRecord(envelope.kid, parse_iroh_address_untrusted(text) if text else None, issued, data)
