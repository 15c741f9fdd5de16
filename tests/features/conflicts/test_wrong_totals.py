"""A total is a conflict, which offers the right value, if its rows end up in a state that no device's triggers saw."""

import sqlite3
from functools import partial
from types import SimpleNamespace

import pytest
from support.ledgers import ledgers, query, run, sync

from meshnode.testing import BlockingLocalMesh

pytestmark = pytest.mark.slow
TABLES = """
CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance INTEGER DEFAULT 0, changed INTEGER);
CREATE TABLE trips (id INTEGER PRIMARY KEY, name TEXT);
CREATE TABLE entries (
    id INTEGER PRIMARY KEY, account REFERENCES accounts, trip REFERENCES trips ON DELETE CASCADE,
    cents INTEGER, receipt TEXT UNIQUE, void INTEGER DEFAULT 0
);
"""
FIRST_ROWS = """
BEGIN;
INSERT INTO accounts (id) VALUES (1), (2);
INSERT INTO trips VALUES (1, 'Rome');
INSERT INTO entries (id, account, cents, void) VALUES (1, 1, 100, 0), (2, 1, 30, 1), (3, 1, 20, 0);
COMMIT;
"""
SUM = "(SELECT coalesce(sum(cents), 0) FROM entries WHERE account = accounts.id AND NOT void)"
ENTER = "INSERT INTO entries (account, trip, cents, receipt) VALUES ({})"


def with_triggers(add, subtract):
    return f"""{TABLES}
    CREATE TRIGGER entered AFTER INSERT ON entries BEGIN {add}; END;
    CREATE TRIGGER removed AFTER DELETE ON entries BEGIN {subtract}; END;
    CREATE TRIGGER edited AFTER UPDATE ON entries BEGIN {subtract}; {add}; END;
    """


def setting(assignment):
    """Return the schema whose triggers make an assignment in the accounts of the new and the old entry."""
    step = f"UPDATE accounts SET {assignment} WHERE id = {{row}}.account"
    return with_triggers(step.format(row="new", sign="+"), step.format(row="old", sign="-"))


ADDED = setting("balance = balance {sign} {row}.cents * (NOT {row}.void)")
RECOMPUTED = setting(f"balance = {SUM}")
both_kinds = pytest.mark.parametrize("schema", [ADDED, RECOMPUTED], ids=["added", "recomputed"])


def diverge(mesh, files, *scripts):
    run(files[0], FIRST_ROWS)
    sync(mesh)
    for db, script in zip(files, scripts, strict=False):
        run(db, script)
    sync(mesh)


def cards(node):
    return node.explain_conflicts([each.id for each in node.conflicts()]) if node.conflicts() else []


def can_count_balance(node):
    offered = (choice for card in cards(node) for choice in card.choices)
    return any(each.name == "count" and "sets cents" not in each.effect for each in offered)


def wrong_accounts(db):
    return query(db, f"SELECT id, {SUM} FROM accounts WHERE balance <> {SUM}")


def correct_totals(mesh, files, node):
    """Take the choice that offers the right value for each wrong total, and check that no conflict over one is left."""
    for _, right in wrong_accounts(files[0]):
        offers = ((card, each) for card in cards(node) for each in card.choices)
        card, choice = next(offer for offer in offers if f"balance to {right} " in offer[1].effect)
        assert node.settle_conflicts(card.conflicts, choice=choice.name)[0].settled
    sync(mesh)
    assert not any(map(wrong_accounts, files))
    assert not [card.title for each in mesh for card in cards(each) if "may be wrong" in card.title]


@both_kinds
def test_an_undo_and_another_devices_change_both_count(schema):
    with ledgers(schema) as (mesh, files):
        diverge(mesh, files, ENTER.format("1, NULL, 20, NULL"))
        files[0].undo()
        run(files[1], "DELETE FROM entries WHERE id = 3")
        sync(mesh)
        node, _ = mesh
        assert node.settle_conflicts([each.id for each in node.conflicts()], choice="count")[0].settled
        sync(mesh)
        assert not any(map(wrong_accounts, files))


@both_kinds
@pytest.mark.parametrize("order", [1, -1], ids=["in order", "reversed"])
@pytest.mark.parametrize(
    "scripts",
    [
        ("UPDATE entries SET void = 0 WHERE id = 2", "UPDATE entries SET cents = 45 WHERE id = 2"),
        ("UPDATE entries SET account = 2 WHERE id = 3", "UPDATE entries SET cents = 45 WHERE id = 3"),
    ],
    ids=["unvoid", "move"],
)
def test_edits_of_two_columns_of_an_entry(schema, scripts, order):
    with ledgers(schema) as (mesh, files):
        diverge(mesh, files, *scripts[::order])
        _, later = mesh
        assert wrong_accounts(files[0])
        assert not any(map(can_count_balance, mesh))
        correct_totals(mesh, files, later)


@both_kinds
@pytest.mark.parametrize("decider", [0, 1])
@pytest.mark.parametrize(
    "scripts",
    [
        ("DELETE FROM trips", ENTER.format("2, 1, 50, NULL")),
        (ENTER.format("1, NULL, 5, 'R1'"), ENTER.format("2, NULL, 7, 'R1'")),
    ],
    ids=["orphan", "unique"],
)
def test_a_hidden_entry(schema, scripts, decider):
    with ledgers(schema) as (mesh, files):
        diverge(mesh, files, *scripts)
        assert wrong_accounts(files[0]) == [(2, 0)]
        correct_totals(mesh, files, list(mesh)[decider])


@both_kinds
def test_showing_a_hidden_entry_again_ends_the_doubt(schema):
    with ledgers(schema) as (mesh, files):
        diverge(mesh, files, "DELETE FROM trips", ENTER.format("2, 1, 50, NULL"))
        node, _ = mesh
        assert node.settle_conflicts([each.id for each in node.conflicts() if not each.column], choice="keep")[
            0
        ].settled
        sync(mesh)
        assert not any(map(wrong_accounts, files))
        assert [each.conflicts() for each in mesh] == [[], []]


@both_kinds
@pytest.mark.parametrize("order", [1, -1], ids=["edit is later", "delete is later"])
def test_an_entry_that_a_choice_brings_back(schema, order):
    with ledgers(schema) as (mesh, files):
        diverge(
            mesh, files, *["DELETE FROM entries WHERE id = 3", "UPDATE entries SET receipt = 7 WHERE id = 3"][::order]
        )
        node, _ = mesh
        assert node.settle_conflicts([each.id for each in node.conflicts()], choice="keep")[0].settled
        sync(mesh)
        assert wrong_accounts(files[0]) == [(1, 120)]
        correct_totals(mesh, files, node)


@pytest.mark.parametrize(
    "scripts",
    [
        ["UPDATE entries SET cents = 25 WHERE id = 3"] * 2,
        ["DELETE FROM entries WHERE id = 3"] * 2,
        [ENTER.format("1, NULL, 5, 'R1'"), ENTER.format("1, NULL, 7, 'R1'")],
    ],
    ids=["same edit", "same delete", "one is hidden"],
)
def test_changes_that_do_not_add_up_cannot_be_counted(scripts):
    with ledgers(ADDED) as (mesh, files):
        diverge(mesh, files, *scripts)
        assert all("balance" in [each.column for each in node.conflicts()] for node in mesh)
        assert not any(map(can_count_balance, mesh))


def test_the_computed_value_is_not_offered_once_the_total_has_changed():
    with ledgers(ADDED) as (mesh, files):
        diverge(mesh, files, "DELETE FROM trips", ENTER.format("2, 1, 50, NULL"))
        run(files[0], ENTER.format("2, NULL, 1, NULL"))
        sync(mesh)
        for node in mesh:
            (card,) = (each for each in cards(node) if "may be wrong" in each.title)
            assert not any("balance to 0 " in each.effect for each in card.choices)


def test_taking_turns_lists_nothing():
    with ledgers(setting("balance = balance + 1")) as (mesh, files):  # the net change does not tell this total
        diverge(mesh, files)
        for at, change in enumerate(["cents = cents + 1", "account = 2", "void = 1", "cents = cents + 1"]):
            run(files[at % 2], f"UPDATE entries SET {change} WHERE id = 3;" * 2)
            sync(mesh)
        assert [node.conflicts() for node in mesh] == [[], []]


def test_a_time_stamp_is_no_total():
    with ledgers(setting("changed = (julianday('now') - 2440587.5) * 86400000")) as (mesh, files):
        diverge(mesh, files, "DELETE FROM trips", ENTER.format("2, 1, 50, NULL"))
        assert [[each.kind for each in node.conflicts()] for node in mesh] == [["orphan"]] * 2


def test_a_trigger_that_rolls_back_does_not_stop_the_checkout():
    guard = """
    CREATE TABLE once (entry INTEGER PRIMARY KEY);
    CREATE TRIGGER guarded AFTER UPDATE ON entries BEGIN INSERT OR ROLLBACK INTO once VALUES (new.id); END;
    """
    with ledgers(ADDED + guard) as (mesh, files):
        diverge(mesh, files, "UPDATE entries SET void = 0 WHERE id = 2", "UPDATE entries SET cents = 45 WHERE id = 2")
        assert [query(db, "SELECT void, cents FROM entries WHERE id = 2") for db in files] == [[(0, 45)]] * 2


@pytest.mark.parametrize("is_hidden", [True, False], ids=["hidden", "merged"])
def test_a_total_with_the_rule_sum_is_checked_too(is_hidden):
    edits = "UPDATE entries SET account = 2 WHERE id = 3", "UPDATE entries SET cents = 45 WHERE id = 3"
    with ledgers(ADDED, merge={"accounts.balance": "sum"}) as (mesh, files):
        diverge(mesh, files, *(("DELETE FROM trips", ENTER.format("2, 1, 50, NULL")) if is_hidden else edits))
        _, later = mesh
        wrong = dict(wrong_accounts(files[0]))
        listed = {each.key["id"]: each.id for each in later.conflicts() if each.column == "balance"}
        assert wrong
        assert listed.keys() == wrong.keys()
        # The computed value is no longer offered if the rule has merged the total since.
        for account, right in wrong.items():
            assert later.settle_conflicts([listed[account]], choice="value", value=right)[0].settled
        sync(mesh)
        assert not any(map(wrong_accounts, files))


@pytest.mark.parametrize("needs_code", [False, True], ids=["plain", "with the application's function"])
def test_an_adopted_file(tmp_path, needs_code):
    def connect(path):
        connection = sqlite3.connect(path)
        connection.create_function("same", 1, lambda value: value)
        return connection

    paths = [tmp_path / f"{name}.db" for name in "ab"]
    files = [SimpleNamespace(connect=partial(connect, path)) for path in paths]
    with BlockingLocalMesh("a", "b") as mesh:
        for node, db, path in zip(mesh, files, paths, strict=True):
            run(db, setting(f"balance = same({SUM})") if needs_code else ADDED)
            node.adopt_file(path, whole=False)
        diverge(mesh, files, "DELETE FROM trips", ENTER.format("2, 1, 50, NULL"))
        assert [query(db, "SELECT count(*) FROM entries") for db in files] == [[(3,)]] * 2
        if not needs_code:
            correct_totals(mesh, files, next(iter(mesh)))
