"""Formatting of notices, and pagination."""

from support.cases import LAP, notice
from support.memory_node import SITE

from meshnode.api.views.common import Status
from meshnode.control.web.display.messages import format_remedy
from meshnode.control.web.display.notice_help import KINDS, help_for_notice
from meshnode.control.web.display.pagination import paginate
from meshnode.control.web.pages.notices import line_of
from meshnode.limits import FRONTIER_SITES
from meshnode.model.notice_kinds import NOTICE_KINDS


def test_pagination_links_pages_and_clamps_invalid_numbers() -> None:
    part = paginate(range(25), 10, "/x", {"show": "all", "page": "2"})
    assert (list(part.items), part.text) == (list(range(10, 20)), "11 to 20 of 25")
    assert (part.previous, part.next) == ("/x?show=all&page=1", "/x?show=all&page=3")
    for page, first in (("99", 20), ("0", 0), ("-1", 0), ("é", 0), ("9" * 400, 0), ("³", 0)):
        assert paginate(range(25), 10, "/x", {"page": page}).items[0] == first
    assert paginate([], 10, "/x", {}).text == ""


def test_notice_links_to_its_device_and_table() -> None:
    status = Status(
        running=True, site=SITE, short=SITE[:8], name="desk", mesh_tag="", home="/x", database="", role="member",
        software="", tables=1, rows=1, events=1, peers=[LAP],
    )  # fmt: skip
    line = line_of(notice(1, "withheld", table="notes & more"), status, {"notes & more"})
    assert (line.member, line.rows) == (f"/members?device={LAP.site}", "/tables/rows?table=notes+%26+more")
    line = line_of(notice(1, "joined", site="ef" * 16, table="gone"), status)
    assert (line.name, line.member, line.rows) == ("efefefef", "", "")
    assert line.kind.todo == "If you do not know it, retire it."
    assert 'href="/members">Open Devices<' in format_remedy(line.kind.remedy)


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
