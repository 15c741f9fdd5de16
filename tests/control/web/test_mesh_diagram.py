"""Text formatting, the diagram's layout and the status summary."""

import datetime
import math

import pytest
from support.dashboard import MeshInMemory, large_mesh, peer

from meshnode.control.web.dashboard import state_of
from meshnode.control.web.display import texts
from meshnode.control.web.display.notice_help import KINDS
from meshnode.control.web.pages.connections import NARROW, WIDE, picture_of, summary_of
from meshnode.control.web.pages.mesh import attention_of
from meshnode.control.web.throughput import Rate
from meshnode.errors import CloseCode
from meshnode.model.formatting import size_text
from meshnode.model.notice_kinds import NOTICE_KINDS


def test_control_characters_are_escaped_and_long_text_is_truncated() -> None:
    assert texts.shown("a\u202eb\x1b[0m\n\u2066") == "a\\u202eb\\x1b[0m\\x0a\\u2066"
    assert texts.shown("x" * 10_000) == "x" * 80 + "…"
    assert texts.shown("\ud800") == "\\ud800"
    assert texts.whole("a\n\tb\x00") == "a\n\tb\\x00"
    assert texts.label("garden-shed-29", 8) == "garde…29"


@pytest.mark.parametrize(
    ("given", "said"),
    [(0, "0 B"), (1023, "1023 B"), (1536, "1.5 KiB"), (45_000, "44 KiB"), (3_200_000, "3.1 MiB"), (2**54, "16384 TiB")],
)
def test_sizes(given: int, said: str) -> None:
    assert size_text(given) == said


def test_time_formatting_handles_any_timestamp() -> None:
    assert [texts.ago(1000_000 - ms, 1000_000) for ms in (0, 5_000, 125_000, -60_000)] == [
        "now", "5 s ago", "2 min ago", "in 1 min",
    ]  # fmt: skip
    ahead = (899_500, 600_000, 3_599_000, 86_399_000, 100_000, 59_900)
    assert [texts.ago(ms, 0) for ms in ahead] == [
        "in 15 min",
        "in 10 min",
        "in 1 h",
        "in 1 day",
        "in 2 min",
        "in 1 min",
    ]
    assert texts.span(2 * 86_400_000) == "2 days"
    assert texts.iso(0) == "1970-01-01T00:00:00Z"
    assert texts.iso(2**63).startswith("9999-12-31")
    assert texts.absolute(2**63).startswith("9999-12-31")


@pytest.mark.parametrize(
    ("minutes", "said"), [(0, "UTC"), (60, "UTC+1"), (-210, "UTC-3:30"), (345, "UTC+5:45"), (840, "UTC+14")]
)
def test_utc_offsets_are_formatted(minutes: int, said: str) -> None:
    assert texts.zone(datetime.timedelta(minutes=minutes)) == said


@pytest.mark.parametrize("members", [1, 2, 3, 6, 8, 9, 200])
@pytest.mark.parametrize("canvas", [WIDE, NARROW], ids=["wide", "narrow"])
async def test_members_do_not_overlap(members: int, canvas: object) -> None:
    status = await large_mesh(members).status()
    picture = picture_of(status, lambda _short: Rate(10.0, 10.0), canvas)  # type: ignore[arg-type]
    assert len(picture.spots) == min(members, picture.canvas.most)
    assert picture.left_out == members - len(picture.spots)
    places = [(spot.x, spot.y) for spot in picture.spots]
    near = [math.dist(a, b) for at, a in enumerate(places) for b in places[:at]]
    assert min(near, default=math.inf) >= 60.0
    assert all(0 < x < picture.canvas.width and 0 < y < picture.canvas.height for x, y in places)


async def test_diagram_labels_omit_the_cause() -> None:
    """The table shows the cause. The diagram has too little margin and would clip it."""
    status = await MeshInMemory([peer(0, stuck=True, note="unreadable")]).status()
    assert picture_of(status, lambda _short: Rate(), WIDE).spots[0].state.text == "stalled"


async def test_positions_are_stable_across_state_changes() -> None:
    node = large_mesh(5)
    before = picture_of(await node.status(), lambda _short: Rate(), WIDE)
    node.changed(0, linked=False, opened_by_us=None)
    after = picture_of(await node.status(), lambda _short: Rate(), WIDE)
    assert [(spot.x, spot.y) for spot in before.spots] == [(spot.x, spot.y) for spot in after.spots]
    assert before != after


async def test_badge_shows_the_most_important_condition() -> None:
    async def said(node: MeshInMemory) -> tuple[str, str]:
        state = state_of(await node.status())
        return state.kind, state.text

    assert await said(MeshInMemory()) == ("idle", "no other devices yet")
    assert await said(MeshInMemory([peer(0)])) == ("good", "1 of 1 connected, up to date")
    assert await said(MeshInMemory([peer(0, behind=1)])) == ("busy", "1 of 1 connected, syncing")
    assert await said(MeshInMemory([peer(0, groups_behind=1)])) == ("good", "1 of 1 connected, up to date")
    assert await said(MeshInMemory([peer(0), peer(1, linked=False)])) == ("good", "1 of 2 connected, up to date")
    assert await said(MeshInMemory([peer(0, linked=False)])) == ("idle", "0 of 1 connected")
    assert await said(MeshInMemory([peer(0, stuck=True)])) == ("bad", "stalled")
    assert await said(MeshInMemory([peer(0, linked=False, needs_upgrade=True)])) == ("warn", "device needs upgrade")
    assert await said(MeshInMemory([peer(0)], online=False)) == ("warn", "sync is paused")
    assert await said(MeshInMemory([peer(0)], retired=True)) == ("bad", "this device is retired")
    assert (await said(MeshInMemory([peer(0, retired=True)])))[0] == "idle"


async def test_problems_are_listed_worst_first() -> None:
    node = MeshInMemory(
        [peer(0, stuck=True, note="unreadable")],
        publishing=False,
        warnings=["only this device can let others in"],
        waiting={"tasks": 3},
        restart_required=["port"],
        discovery="port 5353 is taken",
    )
    status = await node.status()
    assert [each.kind for each in attention_of(status)] == ["bad", "bad", "warn", "warn", "warn", "info"]
    assert any("3 changes waiting for missing table tasks" in each.text for each in attention_of(status))
    assert summary_of(status) == "desk is connected to 1 of 1 other device."


def test_every_notice_kind_except_close_codes_has_help() -> None:
    ends = {code.name.lower().replace("_", "-") for code in CloseCode}
    assert NOTICE_KINDS - KINDS.keys() <= ends
    assert KINDS.keys() <= NOTICE_KINDS


async def test_negligible_traffic_is_drawn_as_idle() -> None:
    picture = picture_of(await MeshInMemory([peer(0)]).status(), lambda _short: Rate(0.6, 0.6), WIDE)
    assert [spot.flows for spot in picture.spots] == [()]
