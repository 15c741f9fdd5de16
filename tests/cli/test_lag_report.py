"""The lag lines of `meshnode status`."""

import time
from pathlib import Path

import pytest
from msgspec.structs import replace
from support.command import meshnode
from support.memory_node import PEER, MemoryNode

from meshnode.admin.status.summary import progress_lines
from meshnode.api.views.common import GroupView, LaggingView, PeerView, Status
from meshnode.cli.commands.status import peer_lines
from meshnode.control.server import ControlServer
from meshnode.home.config import Config
from meshnode.home.directory import Home
from meshnode.model.formatting import span

SITE = "83561adb398fd87f8e7ed8331bff2fcb"


def group(side: str, gap_ms: int | None, table: str = "notes", name: str = "desk") -> GroupView:
    return GroupView(site=SITE, name=name, table=table, side=side, gap_ms=gap_ms)


def lines(**changes: object) -> list[str]:
    return list(peer_lines([replace(PEER, linked=True, **changes)]))


def test_a_peer_that_has_everything_needs_no_line() -> None:
    assert lines(groups=[], told_ms=5) == []


def test_one_line_for_each_side_with_the_largest_gap() -> None:
    groups = [group("behind", 120_000), group("ahead", 5_999, "s.t", "lap"), group("behind", 1)]
    assert lines(groups_behind=3, groups_ahead=1, groups=groups) == [
        "nas: 2 min behind in the changes to notes from desk",
        "nas: 5 s ahead in the changes to s.t from lap",
    ]


def test_a_table_without_reported_progress_is_not_called_a_gap() -> None:
    groups = [group("behind", None), group("ahead", None, "t"), group("behind", 3_000, "u")]
    assert lines(groups_behind=2, groups_ahead=1, groups=groups) == ["nas: 3 s behind in the changes to u from desk"]


def test_peer_with_all_events_but_no_confirmation_is_not_called_behind() -> None:
    assert lines(groups_behind=1, groups=[group("behind", 600_000)], behind=0) == []
    assert lines(groups_behind=1, groups=[group("behind", None)], behind=0, unconfirmed=1) == []


def test_disconnected_peer_shows_the_age_of_its_report() -> None:
    told_ms = time.time_ns() // 1_000_000 - 3 * 3_600_000 - 60_000
    peer = replace(PEER, groups_behind=1, groups=[group("behind", 0)], told_ms=told_ms)
    assert list(peer_lines([peer])) == ["nas: 0 s behind in the changes to notes from desk (as of 3 h ago)"]


@pytest.mark.parametrize(
    ("ms", "text"),
    [
        (0, "0 s"),
        (999, "999 ms"),
        (1_000, "1 s"),
        (119_999, "1 min"),
        (7_200_000, "2 h"),
        (86_400_000 * 400, "400 days"),
    ],
)
def test_a_span_has_one_unit(ms: int, text: str) -> None:
    assert span(ms) == text


def status(*views: LaggingView, more: int = 0) -> Status:
    return Status(
        running=False,
        site=SITE,
        short=SITE[:8],
        name="desk",
        mesh_tag="",
        home="",
        database="",
        peers=[],
        lagging=list(views),
        lagging_more=more,
    )


def lagging(reason: str, gap_ms: int | None, **changes: object) -> LaggingView:
    return replace(LaggingView(site=SITE, name="lap", table="t", reason=reason, known=(9, 0), gap_ms=gap_ms), **changes)


def test_local_lag_includes_the_reason() -> None:
    views = [
        lagging("held", None, events=4),
        lagging("rejected", 60_000, table="*.*"),
        lagging("hole", 1_000),
        lagging("missing", 5, told_by="nas"),
    ]
    assert list(progress_lines(status(*views), 5)) == [
        "Table t is behind lap: 4 changes waiting for the table.",
        "Table *.* is behind lap by 1 min: some changes were rejected and will be resent.",
        "Table t is behind lap by 1 s: later changes arrived but earlier ones may be missing.",
        "Table t is behind lap by 5 ms: nas reported later changes.",
    ]


def test_a_momentary_gap_does_not_contradict_up_to_date() -> None:
    current = replace(status(lagging("missing", 5), lagging("hole", 60_000)), state="up to date")
    assert [line.partition(":")[0] for line in progress_lines(current, 5)] == ["Table t is behind lap by 1 min"]


def test_a_few_groups_have_a_line_and_the_others_are_counted() -> None:
    shown = list(progress_lines(status(*[lagging("hole", 1)] * 7, more=10), 5))
    assert (len(shown), shown[-1]) == (6, "And 12 more gaps: see `meshnode status --output json`.")


class LateNode(MemoryNode):
    """A node whose only peer is behind."""

    async def peers(self) -> list[PeerView]:
        return [replace(PEER, linked=True, groups_behind=1, groups=[group("behind", 4_000, name="a\x1b[0m")])]

    async def status(self) -> Status:
        return replace(await super().status(), lagging=[lagging("missing", 5, told_by="nas\x1b[31m")])


async def test_status_shows_lag_as_text_and_json(tmp_path: Path) -> None:
    home = Home(tmp_path / "n", Config())
    home.prepare()
    home.write_incarnation(bytes(16))
    async with ControlServer(LateNode(), home):
        shown = await meshnode("status", home=home.path)
        assert "nas: 4 s behind in the changes to notes from a\\x1b[0m" in shown.out.splitlines()
        assert "nas\\x1b[31m reported later changes" in shown.out
        as_json = (await meshnode("status", "--output", "json", home=home.path)).json
    [listed] = as_json["peers"][0]["groups"]
    assert (listed["side"], listed["gap_ms"], listed["told"]) == ("behind", 4_000, None)
    assert [each["gap_ms"] for each in as_json["lagging"]] == [5]
