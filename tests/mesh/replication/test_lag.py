"""Lag is computed in both directions, fails closed and lists the largest gaps first (SSP/1 §14.2)."""

from collections.abc import Mapping

from support.records import site_key

from meshnode.api.views.common import GroupView, LaggingView
from meshnode.mesh.replication.peer_status import (
    AHEAD,
    BEHIND,
    GROUPS_SHOWN,
    MISSING,
    PeerGroups,
    lagging_views,
    peer_groups,
)
from meshnode.model.hlc import Hlc
from meshnode.model.site import site_text
from meshnode.store.log.watermarks import HELD, HOLE, StalledGroup
from meshnode.wire.stream_state import GroupName, PeerWatermark

DESK, LAP = site_key(1).site, site_key(2).site
NAMES = {DESK: "desk", LAP: "lap"}


def group(table: str = "notes", site: bytes = DESK) -> GroupName:
    return (site, "main", table)


def everything(_schema: str, _table: str) -> bool:
    return True


def compare(applied: Mapping[GroupName, Hlc], told: Mapping[GroupName, PeerWatermark]) -> PeerGroups:
    return peer_groups(applied, told, everything, everything, NAMES.__getitem__)


def test_equal_watermarks_have_no_lag() -> None:
    assert compare({group(): Hlc(5, 1)}, {group(): PeerWatermark(Hlc(5, 1), 9)}) == PeerGroups(told_ms=9)


def test_lag_shows_the_direction_both_watermarks_and_the_gap() -> None:
    applied = {group(): Hlc(5_000, 1), group("more"): Hlc(1_000, 0), group("same ms"): Hlc(7, 8)}
    told = {
        group(): PeerWatermark(Hlc(2_000, 7), 9),
        group("more"): PeerWatermark(Hlc(1_500, 0), 10),
        group("same ms"): PeerWatermark(Hlc(7, 7), 8),
    }
    found = compare(applied, told)
    assert (found.behind, found.ahead, found.told_ms) == (2, 1, 10)
    assert found.shown == (
        GroupView(
            site=site_text(DESK),
            name="desk",
            table="notes",
            side=BEHIND,
            applied=(5_000, 1),
            told=(2_000, 7),
            gap_ms=3_000,
            told_ms=9,
        ),
        GroupView(
            site=site_text(DESK),
            name="desk",
            table="more",
            side=AHEAD,
            applied=(1_000, 0),
            told=(1_500, 0),
            gap_ms=500,
            told_ms=10,
        ),
        GroupView(
            site=site_text(DESK),
            name="desk",
            table="same ms",
            side=BEHIND,
            applied=(7, 8),
            told=(7, 7),
            gap_ms=0,
            told_ms=8,
        ),
    )


def test_an_unreported_group_is_never_up_to_date() -> None:
    found = compare({group(): Hlc(5, 0), group("x"): Hlc(9_000, 0)}, {group("x"): PeerWatermark(Hlc(1, 0), 3)})
    first = found.shown[0]
    assert (found.behind, first.table, first.told, first.gap_ms, first.told_ms) == (2, "notes", None, None, None)
    assert compare({group(): Hlc(5, 0)}, {}).behind == 1


def test_a_group_missing_locally_has_an_unknown_gap() -> None:
    found = compare({}, {group(): PeerWatermark(Hlc(5, 0), 3)})
    assert [(each.side, each.applied, each.told, each.gap_ms) for each in found.shown] == [(AHEAD, None, (5, 0), None)]


def test_a_peer_is_not_behind_in_tables_outside_its_scope() -> None:
    applied = {group(): Hlc(5, 0), group("t"): Hlc(5, 0)}
    found = peer_groups(applied, {}, lambda _schema, table: table != "notes", everything, NAMES.__getitem__)
    assert [each.table for each in found.shown] == ["t"]
    assert found.behind == 1


def test_a_node_is_not_behind_in_partially_replicated_tables() -> None:
    def takes(_schema: str, table: str) -> bool:
        return table != "notes"

    told = {group(): PeerWatermark(Hlc(5, 0), 3), group("t"): PeerWatermark(Hlc(5, 0), 3)}
    found = peer_groups({}, told, everything, takes, NAMES.__getitem__)
    assert ([each.table for each in found.shown], found.ahead) == (["t"], 1)
    hole, stopped = (StalledGroup(group(), Hlc(1, 0), Hlc(3, 0), reason) for reason in (HOLE, HELD))
    missing = lagging_views([hole], {}, {LAP: told}, takes, NAMES.__getitem__)
    assert [(each.table, each.reason) for each in missing] == [("t", MISSING)]
    waiting = lagging_views([stopped], {}, {}, takes, NAMES.__getitem__)  # these events are already stored
    assert [(each.table, each.reason) for each in waiting] == [("notes", HELD)]


def test_the_group_list_is_truncated_but_the_count_is_complete() -> None:
    applied = {group(f"t{number}"): Hlc(10_000 + number, 0) for number in range(500)}
    told = {name: PeerWatermark(Hlc(10_000, 0), 1) for name in applied}
    told |= {group(f"u{number}"): PeerWatermark(Hlc(1, 0), 1) for number in range(3)}
    found = compare(applied, told)
    assert (found.behind, found.ahead) == (499, 3)
    assert len(found.shown) == GROUPS_SHOWN // 2 + 3
    gaps = [each.gap_ms for each in found.shown]
    assert gaps == [None] * 3 + list(range(499, 499 - GROUPS_SHOWN // 2, -1))
    assert GROUPS_SHOWN == 100


def lagging_of(
    *here: StalledGroup, applied: Mapping[GroupName, Hlc], told: Mapping[bytes, Mapping[GroupName, PeerWatermark]]
) -> list[LaggingView]:
    return lagging_views(here, applied, told, everything, NAMES.__getitem__)


def test_local_lag_includes_stalled_and_peer_reported_groups() -> None:
    stopped = StalledGroup(group("late"), Hlc(0, 0), Hlc(9, 0), HELD, 4)
    hole = StalledGroup(group("hole"), Hlc(100, 0), Hlc(300, 0), HOLE)
    applied = {group(): Hlc(5, 0), group("hole"): Hlc(100, 0)}
    told = {
        LAP: {
            group(): PeerWatermark(Hlc(1_005, 0), 1),
            group("late"): PeerWatermark(Hlc(10, 0), 1),
            group("new"): PeerWatermark(Hlc(7, 0), 1),
        },
        DESK: {group(): PeerWatermark(Hlc(6, 0), 1), group("hole"): PeerWatermark(Hlc(100, 0), 1)},
    }
    found = lagging_of(stopped, hole, applied=applied, told=told)
    assert [(each.table, each.reason, each.gap_ms, each.events, each.told_by) for each in found] == [
        ("late", HELD, None, 4, ""),
        ("new", MISSING, None, 0, "lap"),
        ("notes", MISSING, 1_000, 0, "lap"),
        ("hole", HOLE, 200, 0, ""),
    ]
    assert [(each.applied, each.known) for each in found][2:] == [((5, 0), (1_005, 0)), ((100, 0), (300, 0))]


def test_an_up_to_date_node_has_no_lag() -> None:
    assert lagging_of(applied={group(): Hlc(5, 0)}, told={LAP: {group(): PeerWatermark(Hlc(5, 0), 1)}, DESK: {}}) == []
