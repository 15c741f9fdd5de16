"""Bundles, imported into a real database.

An input is either a whole file, or a CBOR list of frames in which each event and record is `{"signed": [content type,
payload]}`. A member's key signs those and seals the bundle, so that mutations reach the apply engine.
"""

import tempfile
from pathlib import Path

from support.bundles import export, plaintext, take
from support.pair import mesh
from support.records import MESH_ID, retirement, role, site_key, vouch

from meshnode.codec import cbor, cose
from meshnode.codec.digest import blake3_256
from meshnode.codec.framing import FrameReader, frame
from meshnode.errors import BundleError, CodecError, MembershipError, ProtocolError
from meshnode.model import event, record
from meshnode.offline.bundles import bundle_format

SCRATCH = tempfile.TemporaryDirectory()
FILE = Path(SCRATCH.name) / "input.bundle"
SENDER, RECEIVER = mesh(Path(SCRATCH.name), 2)
EMPTY = RECEIVER.backup()
CONTENT_TYPES = (event.CONTENT_TYPE, *record.TRAVELLING)


def seeds():
    key, other = SENDER.key, site_key(9)
    SENDER.admit(vouch(key, other, 10), role(key, other, 11), retirement(key, other, 12, cutoff=11))
    SENDER.write("a", "Milk")
    SENDER.write("a", None)
    SENDER.write("b", "Held", table=("main", "unregistered"))
    export(SENDER, RECEIVER, FILE, batch=1)
    data = plaintext(RECEIVER, FILE)
    *frames, _seal = FrameReader().feed(data.removeprefix(bundle_format.MAGIC))
    return [data, FILE.read_bytes(), cbor.encode([unsign(cbor.decode_untrusted(each)) for each in frames])]


def unsign(value):
    """Replace the sender's signed messages by their payloads."""
    if isinstance(value, bytes) and (kind := cose.content_type_of_untrusted(value, CONTENT_TYPES)):
        envelope = cose.split_untrusted(value, kind)
        if envelope.kid == SENDER.site:
            return {"signed": [kind, cbor.decode_untrusted(envelope.payload)]}
    return map_children(unsign, value)


def sign(value):
    match value:
        case {"signed": [str(kind), payload]}:
            return cose.seal(kind, SENDER.site, cbor.encode(payload), external_aad=MESH_ID, sign=SENDER.key.sign)
    return map_children(sign, value)


def map_children(function, value):
    if isinstance(value, dict):
        return {key: function(item) for key, item in value.items()}
    return [function(item) for item in value] if isinstance(value, list) else value


def as_file(data):
    try:
        frames = cbor.decode_untrusted(data)
    except CodecError:
        return data
    if not isinstance(frames, list):
        return data
    body = bundle_format.MAGIC + b"".join(frame(cbor.encode(sign(each))) for each in frames)
    return body + bundle_format.seal(SENDER.key, MESH_ID, blake3_256(body))


def check(data):
    FILE.write_bytes(as_file(data))
    try:
        take(RECEIVER, FILE)
    except BundleError, MembershipError, ProtocolError:
        return False
    finally:
        if RECEIVER.query("SELECT total_changes()") != [(0,)]:
            RECEIVER.lose(EMPTY)  # every input starts from the same database
    return True
