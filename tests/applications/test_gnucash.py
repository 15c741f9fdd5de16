"""GnuCash on two devices, through its own engine and Check & Repair."""

import sqlite3
from contextlib import closing

import pytest
from support.applications import IN_DEBIAN, Device, adopt, agreed, apart, assert_settled, new_and_used, two_devices


class GnuCash(Device):
    database = "household.gnucash"
    driver = "gnucash_book.py"
    interpreter = (*IN_DEBIAN, "/usr/bin/python3")  # the bindings come from the system's package


@pytest.fixture
async def devices(tmp_path):
    async with two_devices(tmp_path, GnuCash) as pair:
        yield pair


@new_and_used
async def test_accounts_and_transactions_merge(devices, used):
    a, b = devices
    await a.do("pay('Rent', 'Costs.Flat', 500); pay('Mistake', 'Costs.Flat', 9)")
    await b.do(*["pay('Lamp', 'Costs.Flat', 30); account('Bank').SetNotes('joint')"] * used)
    await adopt(a, b, used=used)

    async with apart(a, b):
        await a.do(
            "pay('Train', 'Costs.Travel.Tickets', 40); payments()['Mistake'].Destroy()",
            "payments()['Rent'].SetNum('12'); account('Costs.Flat').SetName('Home')",
        )
        await b.do(
            "pay('Bus', 'Costs.Travel.Tickets', 2); account('Costs.Travel').SetNotes('keep receipts')",
            "payments()['Rent'].SetDescription('March rent'); add_customer('7', 'School')",
        )

    view = await agreed(a, b, "check_and_repair()", "assert book.CustomerLookupByID('7').GetCurrency().equal(euro)")
    assert view["balances"] == [
        ["Bank", -542 - 30 * used],
        ["Costs", 0],
        ["Costs.Home", 500 + 30 * used],
        ["Costs.Travel", 0],
        ["Costs.Travel.Tickets", 42],
    ]
    assert view["account_notes"] == {"Travel": "keep receipts", **({"Bank": "joint"} if used else {})}
    others = {name: ["", f"{name}.pdf"] for name in ["Train", "Bus", *["Lamp"] * used]}
    assert view["payments"] == {"March rent": ["12", "Rent.pdf"], **others}
    # Each book has its own key for its group of settings.
    of_two_books = [("write", "slots", "guid_val")]
    # So it has for the root of its scheduled transactions, which can merge only since version 5 gives it a row.
    with closing(sqlite3.connect(a.file)) as db:
        if not db.execute("SELECT 1 FROM accounts WHERE name = 'Template Root'").fetchall():
            of_two_books.insert(0, ("write", "books", "root_template_guid"))
    await assert_settled(a, b, conflicts=of_two_books * used)


async def test_link_that_another_device_saves_over_is_kept_as_a_conflict(devices):
    a, b = devices
    await a.do("pay('Rent', 'Flat', 500)")
    await b.do()
    await adopt(a, b)

    async with apart(a, b):
        await a.do("payments()['Rent'].SetDocLink('signed.pdf')")
        await b.do("payments()['Rent'].SetNum('12')")  # inserts the old link again

    (conflict,) = await a.node.conflicts()
    await a.node.resolve_conflict(conflict.id, prefer="a")
    await assert_settled(a, b)
    assert (await agreed(a, b))["payments"] == {"Rent": ["12", "signed.pdf"]}


async def test_a_transaction_that_both_devices_split_stays_balanced(devices):
    a, b = devices
    await a.do("pay('Rent', 'Flat', 500); account('Garage'); account('Cellar')")
    await b.do()
    await adopt(a, b)

    async with apart(a, b):
        await a.do("move_share('Rent', 'Garage', 50)")
        await b.do("move_share('Rent', 'Cellar', 20)")

    later = {"Bank": -500, "Flat": 480, "Cellar": 20, "Garage": 0}
    assert dict((await agreed(a, b, "check_and_repair()"))["balances"]) == later
    ids = [each.id for each in await b.node.conflicts()]
    (receipt,) = await b.node.settle_conflicts(ids, prefer="a")
    assert receipt.settled, receipt
    await assert_settled(a, b)
    assert dict((await agreed(a, b, "check_and_repair()"))["balances"]) == later | {
        "Flat": 450,
        "Cellar": 0,
        "Garage": 50,
    }
