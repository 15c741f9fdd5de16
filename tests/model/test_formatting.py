"""Display formats of keys, clocks and counts."""

from datetime import UTC, datetime, timedelta
from random import Random

from meshnode.model.formatting import clock_text, did_you_mean, key_text, pluralize, time_text


def test_time_text_matches_the_calendar() -> None:
    pick = Random(7)
    known = [0, -1, -62_135_596_800_000, 253_402_300_799_999, 951_782_400_000, 1_709_164_799_999]
    for ms in known + [pick.randrange(-62_135_596_800_000, 253_402_300_800_000) for _ in range(2000)]:
        time = datetime(1970, 1, 1, tzinfo=UTC) + timedelta(milliseconds=ms)
        assert time_text(ms) == time.isoformat(timespec="milliseconds").replace("+00:00", "Z")
    assert (time_text(2**63), time_text(-(2**60))) == (str(2**63), str(-(2**60)))


def test_key_clock_and_count_formats() -> None:
    assert key_text({"id": 'a"b', "n": 5, "b": b"\x0a"}) == 'id="a\\"b", n=5, b=x\'0a\''
    assert (clock_text((5, 0)), clock_text((5, 6))) == ("1970-01-01T00:00:00.005Z", "1970-01-01T00:00:00.005Z/6")
    assert (pluralize(1, "event"), pluralize(1200, "event")) == ("1 event", "1,200 events")
    assert (did_you_mean("DESK", ["desk", "lap"]), did_you_mean("zzz", ["desk"])) == (", did you mean 'desk'?", "")
