"""Formatting of conflict cards and notices, and pagination."""

from __future__ import annotations

from support.cases import LAP, conflict, notice
from support.memory_node import SITE

from meshnode.api.views.common import Status
from meshnode.api.views.conflicts import SideView
from meshnode.control.web.display.conflict_values import COLUMNS, key_of, values_of, written
from meshnode.control.web.display.notice_help import KINDS, help_for_notice
from meshnode.control.web.display.pagination import paginate
from meshnode.control.web.pages.conflicts import card_of, distinct_names, reason_of
from meshnode.control.web.pages.notices import line_of
from meshnode.limits import FRONTIER_SITES
from meshnode.model.notice_kinds import NOTICE_KINDS


def test_similar_values_are_distinguished_by_type() -> None:
    said = [(each.kind, each.text) for each in map(written, (None, True, 1, 1.0, "1", "", b"\x01\x02"))]
    assert said == [
        ("no value (null)", ""), ("boolean", "true"), ("integer", "1"), ("real", "1.0"), ("text", "1"),
        ("empty text", ""), ("2 bytes", "0102"),
    ]  # fmt: skip
    assert written("x" * 5000).left_out == "1,000 more characters"
    assert written(b"x" * 2001).left_out == "1 more bytes"


def test_row_conflict_shows_columns_or_delete() -> None:
    deleted = SideView(site=SITE, name="desk", value=None, hlc=(1, 0), event="ab" * 32)
    wide = {f"c{number:02}": number for number in range(COLUMNS + 2)}
    row = SideView(site=LAP.site, name="lap", value=wide, hlc=(1, 0), event="cd" * 32)
    one = conflict(1, column=None, ours=deleted, theirs=row)
    assert [each.kind for each in values_of(one, deleted)] == ["deleted the row"]
    assert [each.name for each in values_of(one, row)][:2] == ["c00", "c01"]
    assert values_of(one, row)[-1].kind == "and 2 more columns"


def test_composite_keys_include_column_names() -> None:
    assert key_of(conflict(1, key={"id": "n1"})) == "n1"
    assert key_of(conflict(1, key={"a": 1, "b": b"\xff"})) == "a 1, b ff"
    assert key_of(conflict(1, key={})) == "a key too large to show"


def test_devices_with_the_same_name_show_their_ids() -> None:
    ours, theirs = (SideView(site=site, name="lap", hlc=(1, 0), event="ab" * 32) for site in (SITE, LAP.site))
    assert distinct_names(ours, theirs) == [f"lap {SITE[:8]}", f"lap {LAP.site[:8]}"]
    card = card_of(conflict(1, ours=ours, theirs=theirs, certainty="possible"), SITE)
    assert f"lap {LAP.site[:8]} had seen" in card.certainty
    assert [side.here for side in card.sides] == [True, False]


def test_pagination_links_pages_and_clamps_invalid_numbers() -> None:
    part = paginate(range(25), 10, "/x", {"show": "all", "page": "2"})
    assert (list(part.items), part.text) == (list(range(10, 20)), "11 to 20 of 25")
    assert (part.previous, part.next) == ("/x?show=all&page=1", "/x?show=all&page=3")
    for page, first in (("99", 20), ("0", 0), ("-1", 0), ("é", 0), ("9" * 400, 0), ("³", 0)):
        assert paginate(range(25), 10, "/x", {"page": page}).items[0] == first
    assert paginate([], 10, "/x", {}).text == ""


def test_closing_reason_uses_device_names() -> None:
    assert reason_of(f"what {LAP.site[:8]} wrote was preferred here", {SITE: "desk", LAP.site: "lap"}) == (
        "What lap wrote was preferred here."
    )
    assert reason_of("", {}) == ""


_JOINED = ("If you do not know it, retire it: see ", "Members", "/members", ".")


def test_notice_links_to_its_device_and_table() -> None:
    status = Status(
        running=True, site=SITE, short=SITE[:8], name="desk", mesh_tag="", home="/x", database="", role="member",
        software="", tables=1, rows=1, events=1, peers=[LAP],
    )  # fmt: skip
    line = line_of(notice(1, "withheld", table="notes & more"), status, {"notes & more"})
    assert (line.member, line.rows) == (f"/members?device={LAP.site}", "/tables/rows?table=notes+%26+more")
    line = line_of(notice(1, "joined", site="ef" * 16, table="gone"), status)
    assert (line.name, line.member, line.rows, line.kind.see) == ("efefefef", "", "", _JOINED)


def test_every_notice_kind_has_help() -> None:
    ordinary = {"done", "duplicate", "reserved", "shutting-down"}  # normal close codes need no help
    assert NOTICE_KINDS - KINDS.keys() == ordinary
    assert KINDS["retired"].todo


def test_unknown_notice_kind_gets_a_title_from_its_name() -> None:
    assert help_for_notice("schema-drift").todo
    assert (help_for_notice("new-kind").title, help_for_notice("new-kind").todo) == ("New kind", "")


def test_frontier_full_help_states_the_limit_and_does_not_advise_retiring() -> None:
    advice = help_for_notice("frontier-full").todo
    assert f"{FRONTIER_SITES - 1} other devices" in advice
    assert "does not free its slot" in advice
