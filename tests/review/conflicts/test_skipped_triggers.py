"""A write through the node runs no trigger that writes synced rows, so it is refused if it would need one."""

import asyncio

import pytest
from support.ledgers import FIRST_ROWS, LEDGER, ledgers, query, run, sync
from support.waiting import moment

from meshnode.errors import UsageError

pytestmark = pytest.mark.slow
REFUSED = "triggers that write to 'accounts'"


@pytest.fixture
def pair():
    with ledgers(LEDGER) as (mesh, files):
        run(files[0], FIRST_ROWS)
        sync(mesh)
        yield mesh, files


def is_balanced(db):
    return query(db, "SELECT balance = (SELECT total(cents) FROM entries) FROM accounts") == [(1,)]


def test_a_write_through_the_api_is_refused_only_if_it_would_fire_such_a_trigger(pair):
    mesh, (db, _) = pair
    node, _ = mesh
    plain = mesh.add("hub")  # it has the tables, but no file
    sync(mesh)
    for each in (node, plain):
        with pytest.raises(UsageError, match=REFUSED):
            each.put("entries", {"id": 2}, {"memo": "Tea", "cents": 300})
        with pytest.raises(UsageError, match=REFUSED):
            each.put("entries", {"id": 1}, {"cents": 300})
        with pytest.raises(UsageError, match=REFUSED):
            each.remove("entries", {"id": 1})
    with pytest.raises(UsageError, match=REFUSED):
        node.table("entries").upsert({"id": 3, "cents": 1})
    with pytest.raises(UsageError, match=REFUSED):
        node.remove("trips", {"id": 1})  # its entries would go with it
    node.put("entries", {"id": 1}, {"memo": "Train", "cents": 500})
    node.put("accounts", {"id": 1}, {"name": "Wallet"})
    assert query(db, "SELECT memo FROM entries") == [("Train",)]
    assert is_balanced(db)


def test_a_revert_must_take_back_the_total_too(pair):
    mesh, (db, _) = pair
    node, _ = mesh
    before = asyncio.run(moment())
    for cents in (10, 20):
        run(db, f"INSERT INTO entries (cents) VALUES ({cents})")
    last, earlier, *_ = node.activity().transactions
    for arguments in ({"transaction": earlier.id}, {"table": "entries", "to_ms": before}):
        with pytest.raises(UsageError, match=REFUSED):
            node.revert(**arguments)
    assert node.revert(transaction=last.id).deleted == 1
    assert is_balanced(db)
    assert node.revert(to_ms=before).deleted == 1
    assert is_balanced(db)


def test_typing_in_a_deleted_entry_is_kept_but_does_not_bring_it_back_without_its_amount(pair):
    mesh, (here, there) = pair
    node, _ = mesh
    run(there, "DELETE FROM entries")
    sync(mesh)
    here.save("entries", {"id": 1, "memo": "Train"}, base={"id": 1, "memo": "Bus"})
    sync(mesh)
    ids = [each.id for each in node.conflicts()]
    (refused,) = node.settle_conflicts(ids, prefer="a")
    assert not refused.settled
    assert REFUSED in refused.text
    assert node.settle_conflicts(ids, prefer="b")[0].settled
    assert is_balanced(here)


def test_an_entry_whose_parent_was_deleted_is_not_deleted_without_its_amount(pair):
    mesh, (here, there) = pair
    node, _ = mesh
    run(here, "INSERT INTO entries (memo, cents, trip) VALUES ('Tea', 300, 1)")
    run(there, "DELETE FROM trips")
    sync(mesh)
    ids = [each.id for each in node.conflicts() if each.kind == "orphan"]
    (refused,) = node.settle_conflicts(ids, prefer="b")
    assert not refused.settled
    assert REFUSED in refused.text
    assert node.settle_conflicts(ids, prefer="a")[0].settled
    sync(mesh)
    assert is_balanced(here)
    assert is_balanced(there)


@pytest.mark.parametrize("winner", "ab")
@pytest.mark.parametrize("second", ["UPDATE entries SET cents = 700", "DELETE FROM entries"], ids=["edit", "delete"])
def test_choosing_between_two_changes_of_an_amount_chooses_the_total_too(pair, second, winner):
    mesh, files = pair
    node, _ = mesh
    run(files[0], "UPDATE entries SET cents = 600")
    run(files[1], second)
    sync(mesh)
    assert all(each.settled for each in node.settle_conflicts([each.id for each in node.conflicts()], prefer=winner))
    sync(mesh)
    assert all(map(is_balanced, files))
