"""The conflicts of one migration share a card, and each can still be decided by itself."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from support.cookbook import column, execute, kitchen
from support.whole_files import eventually

from meshnode.app_files.adoption import resolution
from meshnode.app_files.adoption.migrations.migration import RECENT_MS

pytestmark = pytest.mark.slow

SCHEMA = "CREATE TABLE t (id INTEGER PRIMARY KEY, price); CREATE TABLE u (id INTEGER PRIMARY KEY, price, name)"
ROWS = "INSERT INTO t VALUES (1, 1), (2, 2), (3, 3), (4, 4); INSERT INTO u VALUES (1, 1, 'a'), (2, 2, 'b')"
MIGRATION = "UPDATE t SET price = price * 100; UPDATE u SET price = price * 100; PRAGMA user_version = 2"
EDITS = "UPDATE t SET price = 7 + id WHERE id < 4; UPDATE u SET price = 9 WHERE id = 1"
PRICES = "SELECT price FROM t UNION ALL SELECT price FROM u"


@asynccontextmanager
async def migrated(folder):
    """lap has edited four prices while desk converted them. Both have also changed a name since."""
    async with kitchen(folder, SCHEMA, ROWS) as k:
        await k.apart((MIGRATION, EDITS))
        await k.apart([f"UPDATE u SET name = '{name}' WHERE id = 2" for name in ("desk", "lap")])
        yield k


def ids_of(conflicts, name):
    return [each.id for each in conflicts if each.column == name]


async def test_one_choice_keeps_what_is_shown_in_all_tables(tmp_path):
    async with migrated(tmp_path) as k:
        conflicts, before = await k.desk.conflicts(), column(k.paths[0], PRICES)
        prices = ids_of(conflicts, "price")
        assert (len(prices), len({each.group for each in conflicts})) == (4, 2)
        status = await k.desk.status()
        assert (status.conflicts.certain, status.conflicts.cards) == (len(conflicts), 2)
        assert status.summary.startswith("2 conflicts to decide")
        assert (await k.desk.doctor(checks=["conflicts"])).findings[0].found == "2 unresolved conflicts"
        await eventually(lambda: k.desk.notices(kind="conflict"))
        card, other = await k.desk.explain_conflicts([*prices[:2], *ids_of(conflicts, "name")])
        assert card.title == "The application's migration to version 2: 4 conflicts"
        assert (sorted(card.conflicts), [each.name for each in card.choices]) == (sorted(prices), ["keep-all"])
        assert "keep-all" not in [each.name for each in other.choices]

        done, refused = await k.desk.settle_conflicts([prices[0], *other.conflicts], choice="keep-all")
        assert (done.settled, sorted(done.conflicts), refused.settled) == (True, sorted(prices), False)
        await k.sync()
        assert [each.id for each in await k.desk.conflicts()] == other.conflicts
        assert column(k.paths[0], PRICES) == before


async def test_one_conflict_can_be_opened_and_decided_alone(tmp_path):
    async with migrated(tmp_path) as k:
        first, *rest = ids_of(await k.desk.conflicts(), "price")
        (card,) = await k.desk.explain_conflicts([first])
        assert (card.conflicts, len(card.sides), card.choices[-1].name) == ([first], 2, "keep-all")
        (receipt,) = await k.desk.settle_conflicts([first], choice="current")
        assert receipt.settled
        assert sorted(ids_of(await k.desk.conflicts(), "price")) == sorted(rest)


async def test_the_card_says_which_device_is_not_upgraded_and_offers_no_value_there(tmp_path):
    async with kitchen(tmp_path, SCHEMA, ROWS) as k:
        await k.apart((MIGRATION, EDITS))
        ids = await k.ids()
        (whole,), (one,) = await k.lap.explain_conflicts(ids), await k.lap.explain_conflicts(ids[:1])
        for card in (whole, one):
            assert "The application was upgraded at different times" in card.summary
            assert "This device still has price in the old format" in card.summary
        assert (whole.choices, [each.name for each in one.choices]) == ([], ["dismiss"])
        assert not any(each.shown for each in one.sides)

        (card,) = await k.desk.explain_conflicts(ids[:1])
        assert "lap's edit is in the old format" in card.summary
        assert [each.label for each in card.choices if "without converting" in each.effect] == ["Use lap's version"]

        await k.apart(("", MIGRATION))
        (card,) = await k.lap.explain_conflicts(await k.ids())
        assert "old format" not in card.summary
        assert card.summary.endswith("Shown now: lap's version.")
        assert [each.name for each in card.choices] == ["keep-all"]


async def test_keeping_all_signs_once_per_table_and_ends_the_conflicts_everywhere(tmp_path, monkeypatch):
    async with kitchen(tmp_path, SCHEMA, ROWS) as k:
        await k.mesh.partition()
        for node, path, edits in zip(k.mesh, k.paths, ("UPDATE t SET price = 5 WHERE id = 4", EDITS), strict=True):
            execute(path, edits)
            await node.wait(timeout_s=0)
        await asyncio.sleep(RECENT_MS / 1000)  # or the edits would count as part of the migration
        await k.apart((MIGRATION, MIGRATION))
        assert {each.shown for each in await k.lap.conflicts()} == {"ours", "theirs"}
        ids, before = await k.ids(), k.agreed(PRICES)
        signed, sign_now = [], resolution.sign_now
        monkeypatch.setattr(
            resolution, "sign_now", lambda space, rows: signed.append(len(rows)) or sign_now(space, rows)
        )
        (receipt,) = await k.lap.settle_conflicts(ids[:1], choice="keep-all")
        assert (receipt.settled, sorted(receipt.conflicts), sorted(signed)) == (True, sorted(ids), [1, 4])
        await k.assert_settled()
        assert k.agreed(PRICES) == before == [200, 500, 800, 900, 900, 1000]
