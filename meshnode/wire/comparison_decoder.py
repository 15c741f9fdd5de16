"""Validate the frames that compare events, compare checksums and fetch deleted rows (protocol §15, §26, §28).

All input is untrusted, and only ProtocolError is raised. The initiator checks that a response matches its request.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final

from meshnode.codec.digest import DIGEST_BYTES
from meshnode.errors import ProtocolError
from meshnode.limits import (
    BATCH_EVENTS,
    COMPARED_COLUMNS,
    COMPARED_ITEMS,
    COMPARED_RANGES,
    COMPARED_TABLES,
    DELETED_ROWS,
    EVENT_BYTES,
    FRONTIER_SITES,
    LABEL_BYTES,
    NAME_BYTES,
    PAYLOAD_COLUMNS,
)
from meshnode.model.hlc import RANK_BYTES
from meshnode.model.site import SITE_BYTES
from meshnode.wire import comparison, frames, range_tree
from meshnode.wire.comparison import ITEM_BYTES, SHAPE_BYTES
from meshnode.wire.field_decoder import (
    FieldReader,
    array,
    boolean,
    byte_string,
    hlc,
    optional,
    struct,
    text,
    u64,
    unsigned,
)

_ID: Final = byte_string(comparison.ID_BYTES)
_ITEM: Final = byte_string(ITEM_BYTES)
_SHAPE: Final = byte_string(SHAPE_BYTES)
_NAME: Final = text(NAME_BYTES, 1)
_SITE: Final = byte_string(SITE_BYTES)
_EVENT_ID: Final = byte_string(DIGEST_BYTES)
_TABLE_NO: Final = unsigned(0, COMPARED_TABLES - 1)
_ROW_SET: Final = unsigned(comparison.ROWS, comparison.FROZEN)


def _entry(kind: Callable[..., Any], *reads: FieldReader) -> FieldReader:
    """Return a reader that turns an array of exactly these fields into `kind`."""

    def read(value: Any) -> Any:
        if type(value) is not list or len(value) != len(reads):
            raise ProtocolError(f"not an array of {len(reads)} fields")
        return kind(*(read_field(field) for read_field, field in zip(reads, value, strict=True)))

    return read


def _bytes_up_to(most: int, unit: int = 1) -> FieldReader:
    def read(value: Any) -> bytes:
        if type(value) is not bytes or len(value) > most or len(value) % unit:
            raise ProtocolError(f"not a byte string of at most {most} bytes whose length is a multiple of {unit}")
        return value

    return read


_BYTES: Final = _bytes_up_to(EVENT_BYTES)
_COLUMN: Final = _entry(comparison.ColumnDescriptor, _NAME, _SHAPE)
_TABLE: Final = _entry(
    comparison.TableDescriptor, _NAME, _NAME, u64, u64, byte_string(0, SHAPE_BYTES), array(_COLUMN, COMPARED_COLUMNS)
)
_RANGE: Final = _entry(
    comparison.Range,
    unsigned(0, comparison.FROZEN),
    unsigned(0, range_tree.DEPTH),
    unsigned(0, range_tree.LEAVES - 1),
)
_EVENT: Final = _entry(
    comparison.EventName,
    unsigned(comparison.EVENTS, comparison.EVENTS),
    _TABLE_NO,
    _SITE,
    u64,
    u64,
    _EVENT_ID,
    _BYTES,
    optional(array(_NAME, PAYLOAD_COLUMNS)),
    unsigned(0, comparison.DAMAGED),
)
_ROW: Final = _entry(comparison.RowName, _ROW_SET, _TABLE_NO, _BYTES, hlc, hlc, _ITEM, unsigned(0, comparison.MISSING))


def _name(value: Any) -> comparison.Name:
    """Decode the name of a compared item, which is an event or a row. Its first element says which."""
    name: comparison.Name = (_EVENT if type(value) is list and value[:1] == [comparison.EVENTS] else _ROW)(value)
    return name


def _range(value: Any) -> comparison.Range:
    """Read a node of the range tree, and check that its prefix exists at its depth."""
    wanted: comparison.Range = _RANGE(value)
    if wanted.prefix >= range_tree.FANOUT**wanted.depth:
        raise ProtocolError("there is no such range")
    return wanted


def _inner_range(value: Any) -> comparison.Range:
    """Read a node of the range tree whose children are requested, so it must not be a leaf."""
    wanted = _range(value)
    if wanted.depth == range_tree.DEPTH:
        raise ProtocolError("a leaf range cannot be subdivided")
    return wanted


_TOTAL: Final = _entry(comparison.Total, u64, _ITEM)
_TOTALS: Final = _entry(comparison.TableTotals, _entry(lambda *each: each, *[_TOTAL] * len(comparison.SETS)), u64, u64)
_REQUESTS: Final[Mapping[str, FieldReader]] = {
    comparison.TABLES: array(_TABLE_NO, COMPARED_TABLES),
    comparison.RANGES: array(_inner_range, COMPARED_RANGES),
    comparison.ITEMS: array(_range, COMPARED_RANGES),
    comparison.NAMES: array(_ITEM, COMPARED_RANGES),
    comparison.WHY: array(_name, COMPARED_RANGES),
    comparison.AGAIN: array(_ITEM, COMPARED_RANGES),
}
_RESPONSES: Final[Mapping[str, FieldReader]] = {
    comparison.TABLES: array(_TOTALS, COMPARED_TABLES),
    comparison.RANGES: array(byte_string(range_tree.CHILDREN_BYTES), COMPARED_RANGES),
    comparison.ITEMS: array(_bytes_up_to(COMPARED_ITEMS * ITEM_BYTES, ITEM_BYTES), COMPARED_RANGES),
    comparison.NAMES: array(optional(_name), COMPARED_RANGES),
    comparison.WHY: array(unsigned(0, comparison.WAITED_FOR), COMPARED_RANGES),
    comparison.AGAIN: array(u64, 1),
}


def _compare(value: dict[str, Any]) -> frames.Compare:
    """Read the frame that opens or accepts a comparison, and check the rules that span its tables."""
    compare: frames.Compare = _COMPARE(value)
    names = {(each.schema, each.name) for each in compare.tables}
    if len(names) != len(compare.tables) or sum(len(each.columns) for each in compare.tables) > COMPARED_COLUMNS:
        raise ProtocolError("a table is listed twice, or there are too many columns")
    return compare


def _exchange(kind: type[Any], of: Mapping[str, FieldReader]) -> FieldReader:
    """Return a reader for a request or response, whose field `what` selects the reader for its field `of`."""
    readers = {what: struct(kind, {"id": _ID, "no": u64, "what": _NAME, "of": read}) for what, read in of.items()}

    def read(value: dict[str, Any]) -> Any:
        what = value.get("what")
        if type(what) is not str or what not in readers:
            raise ProtocolError(f"field `what` must be one of {', '.join(readers)}")
        return readers[what](value)

    return read


_COMPARE: Final = struct(
    frames.Compare,
    {
        "id": _ID,
        "nonce": byte_string(comparison.NONCE_BYTES),
        "hlc": hlc,
        "thinned": boolean,
        "tables": array(_TABLE, COMPARED_TABLES),
    },
)

COMPARE_FRAMES: Final[Mapping[str, FieldReader]] = {
    "compare": _compare,
    "compare-ask": _exchange(frames.CompareRequest, _REQUESTS),
    "compare-tell": _exchange(frames.CompareResponse, _RESPONSES),
    "compare-end": struct(frames.CompareEnd, {"id": _ID, "reason": text(LABEL_BYTES)}),
}

_CHECKSUM: Final = _entry(comparison.Checksum, _SHAPE, u64)
_TABLE_CHECKSUMS: Final = _entry(
    comparison.TableChecksums,
    *(_NAME, _NAME, _CHECKSUM, array(_CHECKSUM, COMPARED_COLUMNS), optional(_CHECKSUM)),
    *(boolean, boolean, boolean),
)
CHECKSUM_FRAMES: Final[Mapping[str, FieldReader]] = {
    "checksums-ask": struct(
        frames.ChecksumsRequest,
        {"id": _ID, "rescan": array(_entry(lambda *name: name, _NAME, _NAME), COMPARED_TABLES)},
    ),
    "checksums-tell": struct(
        frames.ChecksumsResponse,
        {"id": _ID, "settled": boolean, "tables": optional(array(_TABLE_CHECKSUMS, COMPARED_TABLES))},
    ),
}


_REQUEST_ID: Final = byte_string(frames.REQUEST_ID_BYTES)
_EVENT_RANK: Final = byte_string(RANK_BYTES)
_MEMBERS: Final = array(_SITE, FRONTIER_SITES)
_DELETED_ROW: Final = _entry(frames.DeletedRow, _NAME, _NAME, _BYTES, _EVENT_RANK, _EVENT_RANK)
_LAST_VALUES: Final = _entry(frames.LastValues, array(_BYTES, BATCH_EVENTS), boolean, boolean, _MEMBERS)
DELETED_FRAMES: Final[Mapping[str, FieldReader]] = {
    "deleted-ask": struct(
        frames.DeletedRequest,
        {"id": _REQUEST_ID, "rows": array(_DELETED_ROW, DELETED_ROWS), "asked": _MEMBERS},
    ),
    "deleted-tell": struct(frames.DeletedResponse, {"id": _REQUEST_ID, "rows": array(_LAST_VALUES, DELETED_ROWS)}),
}
