"""A time without a zone is local, and one that cannot be meant is refused."""

import time

import pytest

from meshnode.api.times import checked_time, local_iso, parse_time
from meshnode.errors import UsageError

pytestmark = pytest.mark.needs("posix")

NOW_MS = 1_800_000_000_000  # 03:00 on Friday 15 January 2027 in New York
NEW_YORK, HAVANA = "EST5EDT,M3.2.0,M11.1.0", "CST5CDT,M3.2.0/0,M11.1.0/1"


@pytest.fixture(autouse=True)
def zone(request):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", getattr(request, "param", NEW_YORK))
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    ("text", "expected"),
    {
        "2026-11-30T17:00": "2026-11-30T17:00:00.000-05:00",
        "2026-07-01 17:00:01.25": "2026-07-01T17:00:01.250-04:00",
        "2026-11-30": "2026-11-30T00:00:00.000-05:00",
        "20261130": "2026-11-30T00:00:00.000-05:00",
        "2026-11-30T17:00Z": "2026-11-30T12:00:00.000-05:00",
        "2026-11-30 17:00 +01:00": "2026-11-30T11:00:00.000-05:00",
        "2026-11-30 17:00:00 UTC": "2026-11-30T12:00:00.000-05:00",
        "2026-11-01T01:30-04:00": "2026-11-01T01:30:00.000-04:00",
        "2026-11-01T01:30-05:00": "2026-11-01T01:30:00.000-05:00",
        "3:04": "2027-01-15T03:04:00.000-05:00",
    }.items(),
)
def test_a_time_is_local_unless_it_has_a_zone(text, expected):
    assert local_iso(parse_time(text, NOW_MS)) == expected
    assert parse_time(expected, NOW_MS) == parse_time(text, NOW_MS)


@pytest.mark.parametrize(
    ("text", "cause"),
    {
        "2026-03-08T02:30": "does not exist",
        "2026-11-01T01:30": "use 2026-11-01T01:30:00-04:00 or 2026-11-01T01:30:00-05:00",
        "2026": "too small",
        "1795996800": "too small",
        "202611301700": "too small",
        "20261130170000": "in the future",
        "1795996800000000": "out of range",
        "17:00": "in the future",
        "2026-11-30+01:00": "invalid time",
        "2026-11-30T17.30": "invalid time",
        "2026-02-30": "invalid time",
    }.items(),
)
def test_a_time_that_cannot_be_meant_is_refused(text, cause):
    with pytest.raises(UsageError, match=cause):
        parse_time(text, NOW_MS)


def test_a_named_day_s_repeated_hour_is_refused():
    with pytest.raises(UsageError, match="occurs twice"):
        parse_time("yesterday 1:30", parse_time("2026-11-02T12:00", NOW_MS))


@pytest.mark.parametrize("zone", [HAVANA], indirect=True)
def test_a_day_starts_at_its_first_moment_if_the_clocks_change_at_midnight():
    assert local_iso(parse_time("2026-03-08", NOW_MS), "minutes") == "2026-03-08T01:00-04:00"
    assert local_iso(parse_time("2026-11-01", NOW_MS), "minutes") == "2026-11-01T00:00-04:00"


def test_the_end_of_a_search_may_be_in_the_future():
    assert parse_time("17:00", NOW_MS, may_be_future=True) == NOW_MS + 14 * 3_600_000


@pytest.mark.parametrize("value", [NOW_MS // 1000, NOW_MS * 1000, NOW_MS / 1, -1, True, None])
def test_an_argument_in_another_unit_is_refused(value):
    with pytest.raises(UsageError, match="milliseconds since 1970"):
        checked_time("to_ms", value)
