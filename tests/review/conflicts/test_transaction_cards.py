"""Conflicts between the same transactions are one card and one decision."""

import asyncio
import time

import pytest
from support.cookbook import Kitchen, execute, kitchen
from support.waiting import eventually

from meshnode.review.conflicts import joint_card
from meshnode.review.history import transactions
from meshnode.testing import LocalMesh

pytestmark = pytest.mark.slow

LEDGER = """
CREATE TABLE transfers (id INTEGER PRIMARY KEY, name TEXT, memo TEXT, low INTEGER, high INTEGER, CHECK (low < high));
CREATE TABLE legs (id INTEGER PRIMARY KEY, transfer INTEGER REFERENCES transfers ON DELETE CASCADE, cents INTEGER)
"""
ROWS = """
INSERT INTO transfers VALUES (1, 'Rent', 'May', 0, 100), (2, 'Food', 'June', 0, 100);
INSERT INTO legs VALUES (1, 1, -100), (2, 1, 100), (3, 2, -7), (4, 2, 7)
"""
CENTS = "SELECT cents FROM legs"


def set_amount(cents, transfer=1):
    return f"UPDATE legs SET cents = {cents} * sign(cents) WHERE transfer = {transfer}"


async def set_legs(node, cents):
    async with node.transaction() as rows:
        rows.put("legs", {"id": "from"}, {"cents": -cents})
        rows.put("legs", {"id": "to"}, {"cents": cents})


async def legs(node):
    return sorted(row["cents"] for row in await node.query(CENTS))


async def transfer_apart(mesh):
    k = Kitchen(mesh, [])
    await k.desk.add_table("legs", {"id": "TEXT"}, {"cents": "INTEGER"})
    await set_legs(k.desk, 100)
    await k.sync()
    await mesh.partition()
    for at, node in enumerate(mesh):
        await set_legs(node, 200 + 100 * at)
        await asyncio.sleep(0.003)  # for a later millisecond
    await mesh.heal()
    await k.sync()
    return k


@pytest.mark.parametrize("names", [("desk", "lap"), ("desk", "lap", "nas")])
async def test_one_choice_decides_both_legs_of_a_transfer(names, monkeypatch):
    monkeypatch.setattr(joint_card, "_PREVIEWED", 1)
    async with LocalMesh(*names) as mesh:
        k = await transfer_apart(mesh)
        assert len({each.group for node in mesh for each in await node.conflicts()}) == 1
        card = await k.card("2 legs")
        assert [each.heading for each in card.sides] == [f"{name}'s changes" for name in names]
        assert {each.column: each.parts[0].text for each in card.sides[0].fields} == {
            "cents of “from”": "-200",
            "cents of “to”": "200",
        }
        assert [each.shown for each in card.sides] == [name == names[-1] for name in names]
        assert await k.choose("2 legs", "Use desk's changes") == "Uses desk's version of 2 values, on every device."
        await k.assert_settled()
        assert [await legs(node) for node in mesh] == [[-200, 200]] * len(names)


async def test_resolving_by_id_still_decides_one_conflict():
    async with LocalMesh("desk", "lap") as mesh:
        k = await transfer_apart(mesh)
        first, second = await k.ids()
        await k.lap.resolve_conflict(first, prefer="desk")
        assert await k.ids() == [second]


async def test_separate_transactions_get_separate_cards(tmp_path):
    async with kitchen(tmp_path, LEDGER, ROWS) as k:
        await k.apart((set_amount(200), set_amount(300)), (set_amount(8, 2), set_amount(9, 2)))
        cards = await k.lap.explain_conflicts(await k.ids())
        assert [len(each.conflicts) for each in cards] == [2, 2]
        (rent,) = (each for each in cards if "200" in each.summary)
        assert rent.title == "2 legs (id=1, id=2) of “Rent”: different values for cents"
        await k.lap.settle_conflicts(rent.conflicts[:1], prefer="desk")
        await k.sync()
        assert (k.agreed(CENTS), len(await k.ids())) == ([-200, -9, 9, 200], 2)


async def test_a_snapshot_of_a_file_is_split_where_its_application_paused(tmp_path, monkeypatch):
    monkeypatch.setattr(transactions, "_PAUSE_MS", 30)
    async with kitchen(tmp_path, LEDGER, ROWS) as k:
        await k.mesh.partition()
        for path, cents in zip(k.paths, (200, 300), strict=True):
            for transfer in (1, 2):  # the loop is blocked, so the node reads both at once
                execute(path, set_amount(cents + transfer, transfer))
                time.sleep(0.1)  # noqa: ASYNC251
        await k.mesh.heal()
        await k.sync()
        assert [len(each.conflicts) for each in await k.lap.explain_conflicts(await k.ids())] == [2, 2]


@pytest.mark.parametrize(("label", "expected"), [("Use desk's changes", "a 1 2"), ("Keep lap's changes", "bb 8 9")])
async def test_the_columns_of_one_row_are_decided_in_one_write(tmp_path, label, expected):
    async with kitchen(tmp_path, LEDGER, ROWS) as k:
        sql = "UPDATE transfers SET memo = '{}', low = {}, high = {} WHERE id = 1"
        await k.apart((sql.format("a", 1, 2), sql.format("bb", 8, 9)))  # desk's `high` alone would fail the CHECK
        card = await k.card("Rent")
        assert card.title == "Transfer “Rent”: different values for memo, high, low"
        await k.choose("Rent", label)
        await k.assert_settled()
        assert k.agreed("SELECT memo || ' ' || low || ' ' || high FROM transfers WHERE id = 1") == [expected]


async def test_a_text_can_be_merged_by_hand_and_the_rest_stays_open(tmp_path):
    async with kitchen(tmp_path, LEDGER, ROWS) as k:
        sql = "UPDATE transfers SET memo = '{}', high = {} WHERE id = 1"
        await k.apart((sql.format("a", 2), sql.format("b", 9)))
        card = await k.card("Rent")
        assert card.choices[2].label == "Write another memo"
        await k.lap.settle_conflicts(card.conflicts, choice="value", value="a and b")
        await k.sync()
        assert [each.column for each in await k.desk.conflicts()] == ["high"]
        assert k.agreed("SELECT memo FROM transfers WHERE id = 1") == ["a and b"]


@pytest.mark.parametrize(("prefer", "expected"), [("desk", [-8, 8]), ("lap", [-300, -9, 9, 300])])
async def test_a_delete_and_an_edit_in_one_transaction_are_decided_together(tmp_path, prefer, expected):
    async with kitchen(tmp_path, LEDGER, ROWS) as k:
        await k.apart(
            (f"DELETE FROM transfers WHERE id = 1; {set_amount(8, 2)}", f"{set_amount(300)}; {set_amount(9, 2)}")
        )
        (card,) = await k.lap.explain_conflicts(await k.ids())
        assert [each.unavailable for each in card.choices] == [""] * 3
        (receipt,) = await k.lap.settle_conflicts(card.conflicts[-1:], prefer=prefer)
        assert receipt.settled, receipt.text
        await k.assert_settled()
        assert k.agreed(CENTS) == expected


async def test_both_rows_can_be_kept_if_each_device_deleted_what_the_other_edited(tmp_path):
    async with kitchen(tmp_path, LEDGER, ROWS) as k:
        sql = "DELETE FROM legs WHERE id = {}; UPDATE legs SET cents = {} WHERE id = {}"
        await k.apart((sql.format(1, -8, 3), sql.format(3, -200, 1)))
        (card,) = await k.lap.explain_conflicts(await k.ids())
        (receipt,) = await k.lap.settle_conflicts(card.conflicts[:1], choice="keep")
        assert receipt.settled, receipt.text
        await k.assert_settled()
        assert k.agreed(CENTS) == [-200, -8, 7, 100]


async def test_opposite_decisions_on_two_devices_conflict_in_every_cell():
    async with LocalMesh("desk", "lap") as mesh:
        k = Kitchen(mesh, [])
        await k.desk.add_table("spans", {"id": "TEXT"}, {"low": "INTEGER", "high": "INTEGER"})
        await k.desk.put("spans", {"id": "a"}, {"low": 0, "high": 0})
        await k.sync()
        for decides in (False, True):
            ids = await k.ids()
            await mesh.partition()
            for at, (node, name) in enumerate(zip(mesh, ("desk", "lap"), strict=True), 1):
                if decides:
                    await node.settle_conflicts(ids[:1], prefer=name)
                else:
                    await node.put("spans", {"id": "a"}, {"low": at, "high": at})
            await mesh.heal()
            await k.sync()
            assert sorted(each.column for each in await k.lap.conflicts()) == ["high", "low"]


async def test_a_card_shows_each_edited_child_of_a_deleted_parent_once(tmp_path):
    # The edit writes every column outside the key, so each leg is both an orphan and in conflict with its delete.
    schema = """
    CREATE TABLE transfers (id INTEGER PRIMARY KEY, name TEXT);
    CREATE TABLE legs (transfer REFERENCES transfers ON DELETE CASCADE, side TEXT, cents, PRIMARY KEY (transfer, side))
    """
    async with kitchen(tmp_path, schema, "INSERT INTO transfers VALUES (1, 'Rent')") as k:
        await k.apart(("", "INSERT INTO legs VALUES (1, 'from', -1), (1, 'to', 1)"))
        await k.apart(("DELETE FROM transfers", set_amount(300)))
        card = await k.card("Rent")
        assert [each.heading for each in card.sides] == ["Deleted on desk", "lap's leg", "lap's leg"]
        assert (card.summary.count("lap edited"), card.summary.count("lap")) == (2, 2)
        assert not any("added" in each.summary for each in await k.lap.conflicts())
        await k.choose("Rent", "Keep this transfer")
        await k.assert_settled()
        assert k.agreed(CENTS) == [-300, 300]


async def test_an_exact_choice_is_refused_if_the_card_has_gained_a_conflict(tmp_path):
    async with kitchen(tmp_path, LEDGER, ROWS, ("desk", "lap", "nas")) as k:
        await k.mesh.partition()
        for node, path in zip(k.mesh, k.paths, strict=True):
            execute(path, f"UPDATE transfers SET memo = '{path.stem}' WHERE id = 1")
            await node.wait(timeout_s=0)
        await k.mesh.partition(k.desk, k.lap)
        await eventually(k.ids)
        shown = await k.card("Rent")
        await k.mesh.heal()
        await k.sync()
        before = await k.ids()
        (receipt,) = await k.lap.settle_conflicts(shown.conflicts, choice=shown.choices[0].name, exact=True)
        assert (receipt.settled, "another edit has arrived" in receipt.text, await k.ids()) == (False, True, before)

        card = await k.card("Rent")
        await k.lap.settle_conflicts(card.conflicts, choice=card.choices[0].name, exact=True)
        await k.assert_settled()
