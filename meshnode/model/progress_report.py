"""Progress reports: a member's signed statement of the events and records that it holds (protocol §20)."""

from collections.abc import Mapping
from typing import Annotated, Final, NamedTuple

import msgspec

from meshnode.codec import cbor, cose
from meshnode.codec.digest import blake3_256, derive_key
from meshnode.errors import CodecError, MalformedError, ProtocolError
from meshnode.limits import CONTROL_FRAME_ITEMS, COUNTER_MAX, REPORT_BYTES, REPORT_GROUPS, REPORT_RECORDS
from meshnode.model.hlc import ZERO, Hlc
from meshnode.model.scope import parse_scope_untrusted
from meshnode.model.site import SiteKey

CONTENT_TYPE: Final = "sovm/ssp-progress-v1"
ID_BYTES: Final = 16  # prefix of a record id or of a report's digest
NAME_TAG_BYTES: Final = 8

_Id = Annotated[bytes, msgspec.Meta(min_length=ID_BYTES, max_length=ID_BYTES)]
_Count = Annotated[int, msgspec.Meta(ge=0, le=COUNTER_MAX)]


class GroupProgress(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The events that a member holds of one author in one table."""

    site: _Id
    table: _Id  # see `table_tag`
    events: _Count = 0
    checksum: _Count = 0
    newest: Hlc = ZERO
    watermark: Hlc = ZERO  # unlike the applied watermark, this one passes held events
    held: bool = False  # the member has no such table yet


class Report(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The content of a report. A group or record that it omits counts as missing."""

    groups: Annotated[tuple[GroupProgress, ...], msgspec.Meta(max_length=REPORT_GROUPS)]
    records: Annotated[tuple[_Id, ...], msgspec.Meta(max_length=REPORT_RECORDS)]  # those in effect
    scope: tuple[str, ...]
    days: dict[_Id, _Count]  # tables that replicate only this many days back; 0: not at all
    thinned: bool  # events may have been removed or skipped on purpose
    blobs: _Count = 0  # blobs that the member is still waiting for


class ReportVersion(NamedTuple):
    """Orders the reports of one member. The digest breaks ties after a restore."""

    sequence: int
    digest: bytes


NO_VERSION: Final = ReportVersion(0, b"")


class SignedReport(msgspec.Struct, frozen=True):
    """A report with the exact bytes that relays forward."""

    site: bytes
    version: ReportVersion
    content: Report
    data: bytes


class Arrival(NamedTuple):
    """An unverified report about `site`, received from `peer`."""

    site: bytes
    peer: bytes
    data: bytes
    relayed: bool  # this node had no connection to `site`


class ReportJob(NamedTuple):
    """The store work of one round of gossip."""

    arrivals: tuple[Arrival, ...]
    refresh: bool  # bring this node's own report up to date


class ReportResult(NamedTuple):
    """The state of the store after a `ReportJob`."""

    reports: Mapping[bytes, SignedReport]  # the latest of each member
    members: frozenset[bytes]
    commits: int  # the writer's commit count, which shows later whether the store has changed
    refreshed: bool  # this node's own report is up to date
    signed: bool  # and it is a new one


def name_tag(mesh_id: bytes, name: str) -> bytes:
    """Hash a schema or table name, because reports pass through members whose scope excludes the table."""
    return derive_key("meshnode 2026 progress name v1", mesh_id + name.encode(), NAME_TAG_BYTES)


def table_tag(mesh_id: bytes, schema: str, table: str) -> bytes:
    """Return a table's tag. The names are hashed separately so that a tag can be matched against a scope."""
    return name_tag(mesh_id, schema) + name_tag(mesh_id, table)


def report_digest(data: bytes) -> bytes:
    return blake3_256(data)[:ID_BYTES]


def sign_report(key: SiteKey, mesh_id: bytes, sequence: int, content: Report) -> SignedReport:
    payload = cbor.encode(msgspec.msgpack.decode(msgspec.msgpack.encode((sequence, content))))  # tuples become lists
    data = cose.seal(CONTENT_TYPE, key.site, payload, external_aad=mesh_id, sign=key.sign)
    return SignedReport(key.site, ReportVersion(sequence, report_digest(data)), content, data)


def parse_report_untrusted(data: bytes) -> SignedReport:
    """Parse a report whose signature the caller has verified. Raises MalformedError."""
    if len(data) > REPORT_BYTES:
        raise MalformedError(f"a progress report must be at most {REPORT_BYTES} bytes, got {len(data)}")
    envelope = cose.split_untrusted(data, CONTENT_TYPE)
    try:
        cbor.check_items_untrusted(envelope.payload, CONTROL_FRAME_ITEMS)  # bounds the item count before decoding
        payload = cbor.decode_untrusted(envelope.payload)
        sequence, content = msgspec.convert(payload, tuple[_Count, Report], builtin_types=(bytes,))
        parse_scope_untrusted(content.scope)  # only to validate it
    except (CodecError, ProtocolError, msgspec.ValidationError) as error:
        raise MalformedError(f"invalid progress report: {error}") from None
    if any(min(*group.newest, *group.watermark) < 0 for group in content.groups):
        raise MalformedError("invalid progress report: negative clock")
    return SignedReport(envelope.kid, ReportVersion(sequence, report_digest(data)), content, data)
