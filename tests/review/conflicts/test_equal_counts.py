"""Two devices that change a number to the same result get a conflict, which can count both changes."""

import asyncio
from dataclasses import dataclass, replace
from decimal import Decimal

import pytest

from meshnode.testing import LocalMesh

pytestmark = pytest.mark.slow
COLUMNS = {"stock": "INTEGER", "sold": "INTEGER", "price": "REAL", "done": "INTEGER", "hidden": "BOOLEAN"}
TEA, JAM = {"id": "tea"}, {"id": "jam"}


@pytest.fixture
async def mesh():
    async with LocalMesh("a", "b", "c") as mesh:
        a, *_ = mesh
        await a.add_table("items", {"id": "TEXT"}, COLUMNS)
        for key in (TEA, JAM):
            await a.put("items", key, {"stock": 10, "price": 0.1, "done": 0, "hidden": 5})
        await mesh.wait_synced()
        await mesh.partition()
        yield mesh


async def listed(mesh):
    """Sync, part again, and return the open conflicts, which must be the same on every device."""
    await mesh.heal()
    await mesh.wait_synced()
    await mesh.partition()
    lists = [await node.conflicts() for node in mesh]
    assert len({frozenset(each.id for each in conflicts) for conflicts in lists}) == 1
    return lists[-1]


async def put(nodes, key=TEA, **columns):
    for node in nodes:
        await node.put("items", key, columns)


async def settle(node, choice):
    receipts = await node.settle_conflicts([each.id for each in await node.conflicts()], choice=choice)
    assert {each.settled for each in receipts} == {True}, receipts


async def values(mesh, column="stock", key=TEA):
    assert await listed(mesh) == []
    return {(await node.get("items", key)).columns[column] for node in mesh}


async def choices(node):
    (card,) = await node.explain_conflicts([each.id for each in await node.conflicts()])
    return {each.name: each for each in card.choices}


async def test_two_sales_are_a_conflict_that_counts_both(mesh):
    a, b, c = mesh
    await put([a, b], stock=9)
    (conflict,) = await listed(mesh)
    assert conflict.summary.endswith("both changed stock to 9.")
    count = (await choices(c))["count"]
    assert (count.label, count.effect) == ("Count both", "Adds up the changes, and sets stock to 8 on every device.")
    await settle(c, "count")
    assert await values(mesh) == {8}


@pytest.mark.parametrize(("results", "total"), [((9, 9, 9), 7), ((9, 9, 7), 5), ((7, 9, 9), 5)])
async def test_three_devices_count_all_their_changes(mesh, results, total):
    a, *_ = mesh
    for node, stock in zip(mesh, results, strict=True):
        await put([node], stock=stock)
    assert len(await listed(mesh)) == 2
    assert (await choices(a))["count"].label == "Count all 3"
    await settle(a, "count")
    assert await values(mesh) == {total}


@pytest.mark.parametrize(("choice", "stock"), [("count", 8), ("current", 9)])
async def test_the_same_choice_on_two_devices_is_one_and_counting_goes_on_from_it(mesh, choice, stock):
    a, b, _ = mesh
    await put([a, b], stock=9)
    await listed(mesh)
    for node in (a, b):
        await settle(node, choice)
    assert await values(mesh) == {stock}
    await put([a, b], stock=stock - 1)
    await listed(mesh)
    await settle(a, "count")
    assert await values(mesh) == {stock - 2}


async def test_a_sale_that_equals_a_concurrent_choice_still_counts(mesh):
    a, b, c = mesh
    await put([a, b], stock=9)
    await listed(mesh)
    await settle(a, "count")
    await put([c], stock=8)
    assert await listed(mesh)
    await settle(b, "count")
    assert await values(mesh) == {7}


async def test_a_later_sale_leaves_the_conflict_open_and_counts_too(mesh):
    a, b, c = mesh
    await put([a, b], stock=9)
    await listed(mesh)
    await put([c], stock=6)
    assert await listed(mesh)
    await settle(a, "count")
    assert await values(mesh) == {5}


async def test_a_summary_names_the_device_whose_sale_a_later_one_builds_on(mesh):
    a, b, _ = mesh
    await put([a], stock=9)
    await asyncio.sleep(0.01)  # so that the second sale wins
    await put([b], stock=9)
    await listed(mesh)
    await put([a], stock=6)
    (conflict,) = await listed(mesh)
    assert conflict.summary == "a set stock to 9 while b changed it too, and a then set it to 6."


async def test_the_conflicts_of_one_column_share_a_card(mesh):
    a, b, c = mesh
    for key in (TEA, JAM):
        await put([b, c], key, stock=9, price=0.3, sold=2)
    conflicts = await listed(mesh)
    cards = await a.explain_conflicts([each.id for each in conflicts])
    assert sorted(each.title for each in cards) == [
        f"Equal counts in {name} of items: 2 conflicts" for name in ("price", "sold", "stock")
    ]
    assert {tuple(each.name for each in card.choices) for card in cards} == {("keep-all", "count-all")}
    for card in cards:
        choice = "keep-all" if "stock" in card.title else "count-all"
        assert (await a.settle_conflicts(card.conflicts[:1], choice=choice))[0].settled
    assert [await values(mesh, name, JAM) for name in ("price", "sold", "stock")] == [{0.5}, {4}, {9}]


async def test_flags_inserts_unchanged_numbers_and_columns_with_a_rule_need_no_conflict(mesh):
    a, b, _ = mesh
    await a.alter_table("items", merge={"price": "latest"})
    await listed(mesh)
    await put([a, b], done=1, hidden=7, stock=10, price=2.5)
    await put([a, b], {"id": "new"}, stock=3)
    assert await listed(mesh) == []
    await put([a], done=0, hidden=0, stock=4)
    await put([b], {"id": "new"}, stock=2)
    assert await listed(mesh) == []


async def test_changes_to_a_row_that_both_devices_inserted_count(mesh):
    a, b, _ = mesh
    new = {"id": "new"}
    for stock in (5, 4):
        await put([a, b], new, stock=stock)
    assert len(await listed(mesh)) == 1
    await settle(a, "count")
    assert await values(mesh, key=new) == {3}


async def test_a_flag_becomes_a_count_once_its_column_has_another_value(mesh):
    a, b, c = mesh
    await put([a, b], done=1)
    assert await listed(mesh) == []
    await put([c], JAM, done=2)
    assert [each.key for each in await listed(mesh)] == [TEA]
    await settle(c, "count")
    assert await values(mesh, "done") == {2}


async def test_a_count_that_falls_to_one_in_every_row_is_no_flag(mesh):
    a, b, _ = mesh
    await put([a], sold=2)
    await listed(mesh)
    await put([a, b], sold=1)
    assert len(await listed(mesh)) == 1


async def test_the_same_undo_on_two_devices_is_one(mesh):
    a, b, _ = mesh
    await put([a], stock=7)
    await listed(mesh)
    for node in (a, b):
        await node.revert(transaction=(await node.activity()).transactions[0].id)
    assert await values(mesh) == {10}


async def test_an_open_conflict_can_be_counted_after_compaction_and_on_a_new_device(mesh):
    a, b, _ = mesh
    await put([a], stock=20)
    await listed(mesh)
    await put([a, b], stock=19)
    await listed(mesh)
    await mesh.heal()
    for node in mesh:
        await node.compact()
    late = await mesh.add("late")
    await listed(mesh)
    await settle(late, "count")
    assert await values(mesh) == {18}


async def test_changes_are_not_added_up_from_an_older_value_if_their_start_is_gone(mesh):
    a, b, _ = mesh
    await put([b], stock=20)
    await listed(mesh)
    await put([a, b], stock=19)
    await b.compact()
    assert len(await listed(mesh)) == 1
    assert "count" not in await choices(b)
    assert "stock to 18" in (await choices(a))["count"].effect


@dataclass
class Account:
    id: str
    cents: int
    euros: Decimal
    is_closed: bool


async def test_typed_rows_count_decimals_too():
    async with LocalMesh("a", "b") as mesh:
        tables = [await node.table("accounts", Account).create(key="id") for node in mesh]
        await tables[0].upsert(Account("cash", 10, Decimal("1.10"), False))
        await listed(mesh)
        for table in tables:
            await table.upsert(replace(await table.get("cash"), cents=15, euros=Decimal("1.30"), is_closed=True))
        assert {each.column for each in await listed(mesh)} == {"cents", "euros"}
        await settle(next(iter(mesh)), "count")
        await listed(mesh)
        assert await tables[1].get("cash") == Account("cash", 20, Decimal("1.50"), True)


@pytest.mark.parametrize("names_base", [True, False])
async def test_a_save_counts_although_an_equal_change_has_arrived_since_the_row_was_read(names_base):
    async with LocalMesh("a", "b") as mesh:
        here, there = [await node.table("accounts", Account).create(key="id") for node in mesh]
        await here.upsert(Account("cash", 10, Decimal(1), False))
        await mesh.wait_synced()
        row = await here.get("cash")
        await there.patch("cash", cents=9, is_closed=True)
        await mesh.wait_synced()
        base = replace(row) if names_base else None
        row.cents, row.is_closed = 9, True
        await here.upsert(row, base=base)
        assert [each.column for each in await listed(mesh)] == ["cents"]
        await settle(next(iter(mesh)), "count")
        assert (await here.get("cash")).cents == 8


@dataclass
class Item:
    id: str
    stock: int = 10
    is_new: bool = True


async def sell_in_two_blocks(items):
    async with items.edit("tea") as one, items.edit("tea") as other:
        one.stock -= 1
        other.stock -= 1
        one.is_new = other.is_new = False


async def sell_from_two_reads(items):
    for row in [await items.get("tea"), await items.get("tea")]:
        row.stock -= 1
        await items.upsert(row)
        await items.upsert(row)


async def sell_from_two_bases(items):
    for base in [await items.get("tea"), await items.get("tea")]:
        await items.patch("tea", stock=9, base=base)
        await items.patch("tea", stock=9, base=base)


@pytest.mark.parametrize("sell", [sell_in_two_blocks, sell_from_two_reads, sell_from_two_bases])
async def test_two_callers_on_one_device_count_once_each(sell):
    async with LocalMesh("a", "b") as mesh:
        a, b = mesh
        items = await a.table("items", Item).create(key="id")
        await items.upsert(Item("tea"))
        await sell(items)
        assert [each.summary for each in await listed(mesh)] == ["a changed stock to 9 twice."]
        await settle(b, "count")
        assert await values(mesh) == {8}


@pytest.mark.parametrize("names_base", [False, True])
@pytest.mark.parametrize("copies", [False, True])
async def test_a_repeated_save_is_one_change(names_base, copies):
    async with LocalMesh("a") as mesh:
        (node,) = mesh
        items = await node.table("items", Item).create(key="id")
        await items.upsert(Item("tea"))
        row = await items.get("tea")
        base = replace(row) if names_base else None
        row.stock -= 1
        saves = [await items.upsert(replace(row) if copies else row, base=base) for _ in range(3)]
        assert [each.events for each in saves] == [1, 0, 0]
        assert await node.conflicts() == []


@pytest.mark.parametrize("rule", [{}, {"stock": "json"}], ids=["no rule", "json"])
async def test_equal_changes_of_a_number_in_json_are_a_conflict(rule):
    edits = {
        "lowered": '{"tea": 9, "open": false}',
        "first": '{"tea": 10, "jam": 1, "open": false}',
        "flag": '{"tea": 10, "open": true, "jam": 0}',
    }
    async with LocalMesh("a", "b") as mesh:
        a, _ = mesh
        await a.add_table("items", {"id": "TEXT"}, {"stock": "TEXT"}, merge=rule)
        for key in edits:
            await a.put("items", {"id": key}, {"stock": '{"tea": 10, "open": false}'})
        await listed(mesh)
        for key, value in edits.items():
            await put(mesh, {"id": key}, stock=value)
        assert sorted(each.key["id"] for each in await listed(mesh)) == ["first", "lowered"]
        for each in await a.conflicts():
            assert (await a.settle_conflicts([each.id], choice="value", value='{"tea": 8}'))[0].settled
        assert await values(mesh, key={"id": "lowered"}) == {'{"tea": 8}'}


@dataclass
class Shelf:
    id: str
    stock: dict[str, int]


@pytest.mark.parametrize("rule", [{}, {"stock": "json"}], ids=["no rule", "json"])
async def test_a_dict_field_counts_each_read_once(rule):
    async with LocalMesh("a", "b") as mesh:
        here, there = [await node.table("shelves", Shelf).create(key="id", merge=rule) for node in mesh]
        await here.upsert(Shelf("top", {"tea": 10, "jam": 5}))
        await mesh.wait_synced()
        shelf, other = await here.get("top"), await there.get("top")
        sold = replace(other, stock={"tea": 9, "jam": 5})
        for _ in range(2):
            await there.upsert(sold, base=other)
        assert await listed(mesh) == []
        await here.upsert(replace(shelf, stock={"tea": 9, "jam": 5}), base=shelf)
        assert [each.column for each in await listed(mesh)] == ["stock"]


@pytest.mark.parametrize("names_base", [False, True])
@pytest.mark.parametrize("amounts", [(1, 1), (1, 2), (1, 1, 1)])
async def test_changes_from_several_reads_in_one_transaction_count_once_each(amounts, names_base):
    async with LocalMesh("a", "b") as mesh:
        a, b = mesh
        items = await a.table("items", Item).create(key="id")
        await items.upsert(Item("tea"))
        async with a.transaction() as transaction:
            for at, amount in enumerate(amounts):
                row = await items.get("tea")
                base = replace(row) if names_base else None
                row.stock -= amount
                row.is_new = at > 0  # only the first read is edited
                transaction.upsert(items, row, base=base)
        assert [each.column for each in await listed(mesh)] == ["stock"] * (len(amounts) - 1)
        await settle(b, "count")
        await listed(mesh)
        assert await items.get("tea") == Item("tea", 10 - sum(amounts), is_new=False)


@pytest.mark.parametrize("names_base", [False, True])
async def test_saves_of_one_object_in_a_transaction_are_no_conflict(names_base):
    async with LocalMesh("a") as (node,):
        items = await node.table("items", Item).create(key="id")
        await items.upsert(Item("jam", stock=5))
        row = await items.get("jam")
        base = replace(row) if names_base else None
        async with node.transaction() as transaction:
            for amount in (1, 0, 2):
                row.stock -= amount
                transaction.upsert(items, row, base=base)
        assert (await items.get("jam")).stock == 2
        assert await node.conflicts() == []
