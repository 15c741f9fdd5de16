"""The bundle format: one direction of a sync session, stored in a signed file (profile §8.12, path `bundle`).

```
file      = "meshnode bundle\\n" frame*         a frame as on a stream: 4 bytes of length, big-endian, then CBOR (§7)
bundle    = { t:"bundle", v:1, tag: bstr8, site, public_key: bstr32, to: site / null, name, software, scope:[text],
              after: null / [[epoch, no]], holds: { site => { epoch, next, digest } } }        first, at most 64 KiB
blobs                                                           §24.4, in the form of `introduce` frames
introduce = { t:"introduce", records:[bstr] }                                         §7, omitted if too large
asks      = { t:"asks", site, requests:[bstr] }                 unanswered requests to that site: their frames, §8
open, records, batch, answered                                  §8, numbered from 1; batches may be deflated
watermarks                                                      §8, applied once all earlier frames are committed
seal      = { t:"seal", record: bstr }                                                last; nothing follows it
```

Frames appear in this order, with all `records` before any event. `tag` is the mesh tag, and a null `to` addresses any
member. `site` signs the seal record (content type `sovm/ssp-bundle-v1`, payload `{ digest }`) for the mesh, over the
BLAKE3-256 of all preceding bytes. A reader must verify the seal before using any frame.

**Sender.** A bundle starts at the furthest position that the peer has confirmed, in a bundle or on a connection. It
starts at the beginning of the log if nothing is confirmed or the peer has an open request. Each bundle therefore
repeats what may have been lost, under a new epoch. `after` lists positions of which the receiver must have reached at
least one; it is null for a complete bundle. The peer confirms a bundle by naming its epoch, last frame and that frame's
digest in `holds`. If `holds` names no known bundle, the next one starts at the beginning.

**Receiver.** State is kept per peer and path, as for connections. Each frame is one transaction and advances the
cursor, but never past a frame with a rejected item, which the next bundle then repeats. A receiver that has reached no
position in `after` requests the full history, and treats the stream as incomplete until it arrives.
"""

from __future__ import annotations

from typing import Final

from meshnode.codec import cbor, cose
from meshnode.codec.framing import frame
from meshnode.model.site import SiteKey
from meshnode.wire.frames import Frame, Inbound, encode_frame

MAGIC: Final = b"meshnode bundle\n"
BUNDLE_VERSION: Final = 1
SEAL_TYPE: Final = "sovm/ssp-bundle-v1"
SCHEMA_SITE: Final = bytes(16)  # `asks` frames for this site carry schema records, which older readers skip (§21)
PROBE_SITE: Final = bytes(15) + b"\1"  # likewise for the rollback probes of `peer_cursors`


class Bundle(Frame, frozen=True, tag="bundle"):
    tag: bytes
    site: bytes
    public_key: bytes
    to: bytes | None
    name: str
    software: str
    scope: tuple[str, ...]
    after: tuple[tuple[bytes, int], ...] | None
    holds: dict[bytes, Inbound]
    v: int = BUNDLE_VERSION


class BundleRequests(Frame, frozen=True, tag="asks"):
    """The writer's open requests to one site, as encoded request frames."""

    site: bytes
    requests: tuple[bytes, ...]


class Seal(Frame, frozen=True, tag="seal"):
    record: bytes


def encode_bundle_frame(part: Frame) -> bytes:
    return frame(encode_frame(part))


def seal(key: SiteKey, mesh_id: bytes, digest: bytes) -> bytes:
    """Sign the digest of a bundle's contents and return the encoded seal frame."""
    payload = cbor.encode({"digest": digest})
    return encode_bundle_frame(Seal(cose.seal(SEAL_TYPE, key.site, payload, external_aad=mesh_id, sign=key.sign)))
