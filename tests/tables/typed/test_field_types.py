"""Conversion between Python values and column values (SSP/1 §2)."""

import math
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshnode.tables.typed.field_types import FIELD_CODECS, to_column_value

ZONES = st.integers(-23 * 60, 23 * 60).map(lambda minutes: timezone(timedelta(minutes=minutes)))
TIMES = st.datetimes(datetime(2, 1, 1), datetime(9998, 12, 30), timezones=ZONES)  # noqa: DTZ001
VALUES: dict[type, st.SearchStrategy[Any]] = {
    bool: st.booleans(),
    int: st.integers(-(2**63), 2**63 - 1),
    float: st.floats(allow_nan=False, allow_infinity=False),
    str: st.text(st.characters(exclude_categories=["Cs"])),
    bytes: st.binary(),
    datetime: TIMES,
    Decimal: st.decimals(allow_nan=False, allow_infinity=False),
}


@given(st.sampled_from(list(VALUES)).flatmap(lambda kind: st.tuples(st.just(kind), VALUES[kind])))
def test_values_round_trip(pair: tuple[type, Any]) -> None:
    kind, value = pair
    stored = FIELD_CODECS[kind].write(value)
    back = FIELD_CODECS[kind].read(stored)
    assert (type(back), back) == (kind, value)
    assert kind is not Decimal or str(back) == str(value)
    assert kind is not float or math.copysign(1, back) == math.copysign(1, value)
    assert to_column_value(value) == stored


@given(TIMES, st.sampled_from([0, 1, 500_000, 999_999, 1_000_000]), ZONES)
def test_timestamp_text_sorts_chronologically(time: datetime, later_us: int, zone: timezone) -> None:
    one = time.replace(microsecond=0)
    other = (one + timedelta(microseconds=later_us)).astimezone(zone)
    first, second = FIELD_CODECS[datetime].write(one), FIELD_CODECS[datetime].write(other)
    assert (str(first) < str(second), first == second) == (one < other, one == other)
    assert str(first).endswith("Z")


@pytest.mark.parametrize(
    ("kind", "stored", "value"),
    [
        (datetime, "2026-12-01T12:00:00Z", datetime(2026, 12, 1, 12, tzinfo=UTC)),
        (datetime, "2026-12-01T12:00:00.5+01:00", datetime(2026, 12, 1, 11, 0, 0, 500_000, UTC)),
        (datetime, "2026-12-01T12:00:00", None),
        (datetime, "0001-01-01T00:00:00+23:00", None),
        (datetime, "soon", None),
        (datetime, 5, None),
        (Decimal, "1E+2", Decimal(100)),
        (Decimal, 7, Decimal(7)),
        (Decimal, "NaN", None),
        (Decimal, "1_0", None),
        (Decimal, "", None),
        (Decimal, 1.5, None),
        (bool, 1, True),
        (bool, 2, None),
        (int, 1.0, None),
        (float, 3, 3.0),
        (float, "Infinity", None),
        (str, b"\xff", None),
        (bytes, "text", None),
    ],
    ids=range(19),
)
def test_foreign_values_are_converted_or_rejected(kind: type, stored: Any, value: Any) -> None:
    if value is None:
        with pytest.raises(ValueError, match=rf"expected {kind.__name__}|not an ISO-8601"):
            FIELD_CODECS[kind].read(stored)
    else:
        assert FIELD_CODECS[kind].read(stored) == value
        assert type(FIELD_CODECS[kind].read(stored)) is kind
