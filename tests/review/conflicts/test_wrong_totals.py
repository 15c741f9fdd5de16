"""A total is a conflict, which offers the right value, if its rows end up in a state that no device's triggers saw."""

import sqlite3
from contextlib import contextmanager
from functools import partial
from types import SimpleNamespace

import pytest
from support.ledgers import ledgers, query, run, sync
from support.own_database import signed
from support.waiting import wait_until

from meshnode.app_files.adoption.showing import checkout
from meshnode.errors import StoreError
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
MOVE = "UPDATE entries SET account = 2 WHERE id = 3", "UPDATE entries SET cents = 45 WHERE id = 3"
UNVOID = "UPDATE entries SET void = 0 WHERE id = 2", "UPDATE entries SET cents = 45 WHERE id = 2"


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


def doubts(node):
    return sorted(card.title for card in cards(node) if "may be wrong" in card.title)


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
    assert not any(map(doubts, mesh))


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
        UNVOID,
        MOVE,
    ],
    ids=["unvoid", "move"],
)
def test_edits_of_two_columns_of_an_entry(schema, scripts, order):
    with ledgers(schema) as (mesh, files):
        diverge(mesh, files, *scripts[::order])
        earlier, _ = mesh
        assert wrong_accounts(files[0])
        assert not any(map(can_count_balance, mesh))
        assert all(map(doubts, mesh))
        correct_totals(mesh, files, earlier)


@pytest.mark.parametrize("order", [1, -1], ids=["delete is later", "move is later"])
def test_every_device_lists_the_account_to_which_a_deleted_entry_was_moved(order):
    with ledgers(ADDED, "abc") as (mesh, files):
        diverge(mesh, files, *[MOVE[0], "DELETE FROM entries WHERE id = 3"][::order])
        assert all("Account id=2: balance may be wrong" in doubts(node) for node in mesh)


def test_a_third_device_lists_the_total_of_a_merged_entry():
    with ledgers(ADDED, "abc") as (mesh, files):
        diverge(mesh, files, *UNVOID)
        assert [doubts(node) for node in mesh] == [["Account id=1: balance may be wrong"]] * 3


@both_kinds
def test_a_crash_after_the_file_has_committed_does_not_lose_the_listing(schema, monkeypatch):
    resolve_plan, crashes = checkout.resolve_plan, []

    def crash_once(session, *, committed):
        if committed and session not in crashes:
            crashes.append(session)
            raise StoreError("the process ends here")
        resolve_plan(session, committed=committed)

    with ledgers(schema) as (mesh, files):
        diverge(mesh, files)
        for db, script in zip(files, UNVOID, strict=True):
            run(db, script)
            signed(db)
        monkeypatch.setattr(checkout, "resolve_plan", crash_once)
        mesh.heal()
        wait_until(lambda: len(crashes) == 2 and all(map(doubts, mesh)))
        correct_totals(mesh, files, next(iter(mesh)))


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


def test_nor_does_a_total_that_is_set_by_hand_in_turns():
    with ledgers(ADDED) as (mesh, files):
        diverge(mesh, files, UNVOID[0])
        run(files[1], f"{UNVOID[1]}; UPDATE accounts SET balance = 500")
        sync(mesh)
        assert [node.conflicts() for node in mesh] == [[], []]


@pytest.mark.parametrize("opening", [0, 70])
def test_a_total_whose_row_is_new_to_the_file(opening):
    with ledgers(ADDED) as (mesh, files):
        script = f"INSERT INTO accounts (id, balance) VALUES (3, {opening}); {ENTER.format('3, 1, 50, NULL')}"
        diverge(mesh, files, "DELETE FROM trips", script)
        assert [doubts(node) for node in mesh] == [["Account id=3: balance may be wrong"]] * 2
        first, _ = mesh
        (card,) = (each for each in cards(first) if "may be wrong" in each.title)
        assert any("balance to 0 " in each.effect for each in card.choices) == (opening == 0)
        assert first.settle_conflicts(card.conflicts, choice="value", value=opening)[0].settled
        sync(mesh)
        assert query(files[1], "SELECT balance FROM accounts WHERE id = 3") == [(opening,)]
        assert not any(map(doubts, mesh))


def test_a_total_whose_row_gets_another_key():
    with ledgers(ADDED) as (mesh, files):
        rekey = "UPDATE accounts SET id = 9 WHERE id = 2;"
        diverge(mesh, files, "DELETE FROM trips", rekey + ENTER.format("9, 1, 50, NULL"))
        assert [doubts(node) for node in mesh] == [["Account id=9: balance may be wrong"]] * 2


def test_a_total_whose_row_no_device_has_created():
    add = """INSERT INTO sums VALUES ({0}.account, {0}.void, {1}{0}.cents)
        ON CONFLICT (account, void) DO UPDATE SET cents = cents + excluded.cents"""
    sums = "CREATE TABLE sums (account, void, cents, PRIMARY KEY (account, void));"
    with ledgers(sums + with_triggers(add.format("new", ""), add.format("old", "-"))) as (mesh, files):
        diverge(mesh, files, *(f"UPDATE entries SET {each} WHERE id = 3" for each in ("account = 2", "void = 1")))
        assert query(files[0], "SELECT * FROM sums WHERE account = 2 AND void") == []
        assert all("Entry id=3: sums.cents may be wrong" in doubts(node) for node in mesh)


def test_a_log_that_triggers_write_is_no_total():
    log = "INSERT INTO log VALUES (hex(randomblob(8)), {}.cents)"
    schema = "CREATE TABLE log (id TEXT PRIMARY KEY, cents);" + with_triggers(log.format("new"), log.format("old"))
    with ledgers(schema) as (mesh, files):
        diverge(mesh, files, *UNVOID)
        assert [node.conflicts() for node in mesh] == [[], []]


def test_a_time_stamp_is_no_total():
    with ledgers(setting("changed = (julianday('now') - 2440587.5) * 86400000")) as (mesh, files):
        diverge(mesh, files, "DELETE FROM trips", ENTER.format("2, 1, 50, NULL"))
        assert [[each.kind for each in node.conflicts()] for node in mesh] == [["orphan"]] * 2


@pytest.mark.parametrize("action", ["ROLLBACK", "ABORT"])
def test_a_trigger_that_refuses_the_check_lists_the_entry_and_does_not_stop_the_checkout(action):
    guard = f"""
    CREATE TABLE once (entry INTEGER PRIMARY KEY);
    CREATE TRIGGER guarded AFTER UPDATE ON entries BEGIN INSERT OR {action} INTO once VALUES (new.id); END;
    """
    with ledgers(ADDED + guard) as (mesh, files):
        diverge(mesh, files, *UNVOID)
        assert [query(db, "SELECT void, cents FROM entries WHERE id = 2") for db in files] == [[(0, 45)]] * 2
        for node in mesh:
            (card,) = cards(node)
            assert card.title == "Entry id=2: accounts.balance may be wrong"
            assert "could not check accounts.balance" in card.summary
            assert [each.name for each in card.choices] == ["dismiss"]
            assert node.settle_conflicts(card.conflicts, choice="dismiss")[0].settled
            assert not node.conflicts()


SUMMED = {"merge": {"accounts.balance": "sum"}}


def test_the_card_of_a_summed_total_follows_the_merge_and_one_correction_counts_once():
    with ledgers(ADDED, **SUMMED) as (mesh, files):
        diverge(mesh, files, "DELETE FROM trips;" + ENTER.format("2, NULL, 3, NULL"), ENTER.format("2, 1, 50, NULL"))
        assert wrong_accounts(files[0]) == [(2, 3)]
        for node in mesh:  # they are apart
            (card,) = (each for each in cards(node) if "may be wrong" in each.title)
            assert sorted(each.fields[0].parts[0].text for each in card.sides) == ["3", "53"]
            (computed,) = (each for each in card.choices if each.label == "Use the computed version")
            assert node.settle_conflicts(card.conflicts, choice=computed.name)[0].settled
        sync(mesh)
        assert not any(map(wrong_accounts, files))


@pytest.mark.parametrize(
    "scripts", [MOVE, MOVE[::-1], ["DELETE FROM entries WHERE id = 3"] * 2], ids=["move", "reversed", "same delete"]
)
def test_the_rule_sum_does_not_add_up_two_changes_of_one_entry(scripts):
    with ledgers(ADDED, **SUMMED) as (mesh, files):
        diverge(mesh, files, *scripts)
        for node in mesh:
            assert 1 in [each.key["id"] for each in node.conflicts() if each.column == "balance"]
            assert {each for each, _ in wrong_accounts(files[0])} <= {each.key["id"] for each in node.conflicts()}


@contextmanager
def adopted(folder, schema):
    def connect(path):
        connection = sqlite3.connect(path)
        connection.create_function("same", 1, lambda value: value)
        return connection

    paths = [folder / f"{name}.db" for name in "ab"]
    files = [SimpleNamespace(connect=partial(connect, path)) for path in paths]
    with BlockingLocalMesh("a", "b") as mesh:
        for node, db, path in zip(mesh, files, paths, strict=True):
            run(db, schema)
            node.adopt_file(path, whole=False)
        yield mesh, files


def test_an_adopted_file(tmp_path):
    with adopted(tmp_path, ADDED) as (mesh, files):
        diverge(mesh, files, "DELETE FROM trips", ENTER.format("2, 1, 50, NULL"))
        correct_totals(mesh, files, next(iter(mesh)))


@pytest.mark.parametrize(
    "scripts", [UNVOID, ("DELETE FROM trips", ENTER.format("2, 1, 50, NULL"))], ids=["merged", "hidden"]
)
def test_triggers_that_need_the_applications_function_list_the_entry(tmp_path, scripts):
    with adopted(tmp_path, setting(f"balance = same({SUM})")) as (mesh, files):
        diverge(mesh, files, *scripts)
        for node in mesh:
            (card,) = (each for each in cards(node) if "accounts.balance may be wrong" in each.title)
            assert node.settle_conflicts(card.conflicts, choice="dismiss")[0].settled
        run(files[0], "UPDATE entries SET cents = 46 WHERE id = 2")
        sync(mesh)
        assert not any(map(doubts, mesh))


def test_such_triggers_list_nothing_if_they_keep_no_number(tmp_path):
    with adopted(tmp_path, setting("changed = same('by ' || {row}.id)")) as (mesh, files):
        diverge(mesh, files, *UNVOID)
        assert [node.conflicts() for node in mesh] == [[], []]


@pytest.mark.parametrize("schema", [ADDED, setting(f"balance = same({SUM})")], ids=["plain", "needs code"])
def test_new_accounts_with_one_id_are_renumbered_without_a_conflict(tmp_path, schema):
    with adopted(tmp_path, schema) as (mesh, files):
        entry = ENTER.format("3, NULL, {}, NULL")
        opened = f"BEGIN; INSERT INTO accounts (id, changed) VALUES (3, '{{}}'); {entry}; COMMIT"
        diverge(mesh, files, opened.format("Bank", 5), opened.format("Cash", 7))
        assert query(files[0], "SELECT balance FROM accounts WHERE id > 2 ORDER BY 1") == [(5,), (7,)]
        assert [node.conflicts() for node in mesh] == [[], []]
