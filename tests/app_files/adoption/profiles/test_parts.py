"""The profile's `part_of`: a parent's rows in a table win, lose and are chosen as a whole."""

import random

import pytest
from support.own_database import has_logged, sql, sync_status, until
from support.working_copies import agreed, listed, migrate, sync, with_profile

from meshnode import ImportOptions
from meshnode.errors import UsageError
from meshnode.review.conflicts import grouping
from meshnode.review.conflicts.causes import Causes
from meshnode.review.conflicts.joint_card import card_for
from meshnode.review.conflicts.plans import Scope
from meshnode.testing import BlockingLocalMesh

pytestmark = pytest.mark.slow

BILLS = "CREATE TABLE bills (id INTEGER PRIMARY KEY, title, total)"
BILL = "bill INTEGER NOT NULL REFERENCES bills ON DELETE CASCADE"
SHARES = {
    "numbered": f"CREATE TABLE shares (id INTEGER PRIMARY KEY, {BILL}, person, cents)",
    "natural key": f"CREATE TABLE shares ({BILL}, person NOT NULL, cents, PRIMARY KEY (bill, person))",
    "only a key": f"CREATE TABLE shares ({BILL}, person NOT NULL, cents AS (500), PRIMARY KEY (bill, person))",
}
PROFILE = 'tables.shares.part_of = "bill"'
ROWS = """
    INSERT INTO bills VALUES (1, 'Dinner', 0), (2, 'Taxi', 0);
    INSERT INTO shares (bill, person) VALUES (1, 'Ann'), (1, 'Bob'), (2, 'Ann')"""
PEOPLE = "SELECT person FROM shares WHERE bill = 1 ORDER BY 1"
ALL = "SELECT bill, person, cents FROM shares ORDER BY 1, 2, 3"

any_key = pytest.mark.parametrize("key", SHARES)


def sharing(folder, key="numbered", count=2, profile=""):
    return with_profile(folder, f"{BILLS}; {SHARES[key]}", f"{PROFILE}\n{profile}", ROWS, count)


def with_cards(device, job):
    def run(workspace):
        causes = Causes(workspace.tx, workspace.context.membership, thorough=True)
        return [job(card_for(Scope(workspace.context, causes, workspace), x)) for x in grouping.cards(causes, entries)]

    entries = device.listed()
    results = device.copy.session.run(run)
    device.settle()
    return results


def cards(device):
    return with_cards(device, lambda card: card.view())


def settle(device, choice):
    (receipt,) = with_cards(device, lambda card: card.settle(getattr(choice, "site", choice)))
    return receipt


def prefer(device, author):
    receipt = settle(device, author.bench.key)
    assert receipt.settled, receipt.text


def people(members):
    return [name for (name,) in agreed(members, PEOPLE)]


@any_key
def test_removing_different_parts_leaves_the_later_version_and_one_card(tmp_path, key):
    a, b = members = sharing(tmp_path, key)
    a.do("DELETE FROM shares WHERE bill = 1 AND person = 'Ann'")
    b.do("DELETE FROM shares WHERE bill = 1 AND person = 'Bob'")
    assert people(members) == ["Ann"]
    (card,) = cards(a)
    assert card.title == "Bill “Dinner”: different shares"
    texts = ["".join(part.text for part in side.fields[0].parts) for side in card.sides]
    assert list(zip(texts, [side.shown for side in card.sides], strict=True)) == [
        ("person “Bob”", False),
        ("person “Ann”", True),
    ]
    prefer(b, a)
    assert (people(members), listed(members)) == (["Bob"], [])


@any_key
def test_no_file_shows_the_inserts_of_both_devices(tmp_path, key):
    a, b = members = sharing(tmp_path, key)
    for device, name in ((a, "Cy"), (b, "Di")):
        device.do(f"DELETE FROM shares WHERE bill = 1; INSERT INTO shares (bill, person) VALUES (1, '{name}')")
        device.settle()
    unsent = len(a.own_log(b.received[a.number]))  # so that b gets a's version without a's repair
    for device, other, limit in ((a, b, None), (b, a, unsent)):
        device.receive(other, limit)
        device.settle()
        assert device.query(PEOPLE) == [("Di",)]
    sync(*members)
    prefer(a, a)
    assert (people(members), listed(members)) == (["Cy"], [])


def test_a_version_that_is_captured_after_a_later_one_has_arrived_wins_whole(tmp_path):
    a, b = members = sharing(tmp_path)
    a.do("DELETE FROM shares WHERE bill = 1 AND person = 'Ann'")
    b.do("DELETE FROM shares WHERE person = 'Bob'; INSERT INTO shares (bill, person) VALUES (1, 'Cy')")
    b.settle()
    a.receive(b)
    assert people(members) == ["Bob"]
    prefer(a, b)
    assert (people(members), listed(members)) == (["Ann", "Cy"], [])


def test_turns_equal_changes_and_changes_to_other_parents_are_no_conflict(tmp_path):
    a, b = members = sharing(tmp_path)
    for device, name in ((a, "Cy"), (a, "Di"), (b, "Ed")):
        device.do(f"INSERT INTO shares (bill, person) VALUES (1, '{name}')")
        sync(*members)
    for device in members:
        device.do("DELETE FROM shares WHERE person = 'Bob'")
    a.do("UPDATE shares SET cents = 900 WHERE bill = 2")
    b.do("UPDATE bills SET title = 'Cab' WHERE id = 2")
    assert (people(members), listed(members)) == (["Ann", "Cy", "Di", "Ed"], [])


def test_a_choice_replaces_what_was_written_to_the_parts_since(tmp_path):
    a, b = members = sharing(tmp_path)
    a.do("UPDATE shares SET cents = 700 WHERE bill = 1 AND person = 'Ann'")
    version = a.query(ALL)
    b.do("UPDATE shares SET cents = 800 WHERE bill = 1 AND person = 'Ann'")
    sync(*members)
    b.do("UPDATE shares SET cents = 100 WHERE person = 'Bob'; INSERT INTO shares (bill, person) VALUES (1, 'Cy')")
    sync(*members)
    prefer(b, a)
    assert (agreed(members, ALL), listed(members)) == (version, [])


def test_the_parents_own_conflict_from_the_same_transactions_is_on_that_card(tmp_path):
    a, b = members = sharing(tmp_path)
    for device, name in ((a, "Ann"), (b, "Bob")):
        remove_other = f"DELETE FROM shares WHERE bill = 1 AND person <> '{name}'"
        device.do(f"UPDATE bills SET title = '{name}' WHERE id = 1; {remove_other}")
    sync(*members)
    assert len(cards(b)) == 1
    prefer(b, a)
    assert agreed(members, "SELECT title, person FROM bills JOIN shares ON bill = bills.id ORDER BY 1") == [
        ("Ann", "Ann"),
        ("Taxi", "Ann"),
    ]
    assert listed(members) == []


@any_key
@pytest.mark.parametrize("deletes_first", [True, False])
def test_a_deleted_parent_comes_back_with_the_version_that_was_changed(tmp_path, key, deletes_first):
    a, b = members = sharing(tmp_path, key)
    steps = [(a, "DELETE FROM bills WHERE id = 1"), (b, "DELETE FROM shares WHERE person = 'Bob'")]
    for device, statement in steps if deletes_first else reversed(steps):
        device.do(statement)
    sync(*members)
    assert settle(a, "keep").settled
    assert (people(members), listed(members)) == (["Ann"], [])


def test_keeping_a_deleted_parent_brings_back_one_version(tmp_path):
    a, b = members = sharing(tmp_path)
    for device, name in ((a, "Cy"), (b, "Di")):
        device.do(f"DELETE FROM shares WHERE bill = 1; INSERT INTO shares (bill, person) VALUES (1, '{name}')")
        device.settle()
    b.do("DELETE FROM bills WHERE id = 1")
    sync(*members)
    assert settle(a, "keep").settled
    assert (people(members), listed(members)) == (["Cy"], [])


def test_the_parents_total_goes_with_its_version(tmp_path):
    a, b = members = sharing(tmp_path)
    totals = "SELECT total, (SELECT total(cents) FROM shares WHERE bill = 1) FROM bills WHERE id = 1"
    a.do("UPDATE shares SET cents = 7 WHERE person = 'Bob'; UPDATE bills SET total = 7 WHERE id = 1")
    b.do("UPDATE shares SET person = 'Bo' WHERE person = 'Bob'")
    assert agreed(members, totals) == [(0, 0)]
    prefer(b, a)
    assert (agreed(members, totals), listed(members)) == ([(7, 7)], [])


@pytest.mark.parametrize("edited", [1, 2], ids=["source", "target"])
@pytest.mark.parametrize("prefers_mover", [True, False])
def test_a_moved_part_is_not_lost_with_a_version(tmp_path, edited, prefers_mover):
    a, b = members = sharing(tmp_path)
    a.do("UPDATE shares SET bill = 2 WHERE person = 'Bob'")
    b.do(f"UPDATE shares SET cents = 5 WHERE bill = {edited} AND person = 'Ann'")
    sync(*members)
    prefer(a, a if prefers_mover else b)
    bill = 2 if prefers_mover or edited == 2 else 1
    assert (agreed(members, "SELECT bill FROM shares WHERE person = 'Bob'"), listed(members)) == ([(bill,)], [])


@pytest.mark.parametrize("action", ["ON DELETE CASCADE", ""])
@pytest.mark.parametrize("chosen", [0, 1])
def test_the_rows_below_a_part_come_and_go_with_it(tmp_path, action, chosen):
    tips = f"CREATE TABLE tips (id INTEGER PRIMARY KEY, share NOT NULL REFERENCES shares {action}, text)"
    rows = f"{ROWS}; INSERT INTO tips (share, text) SELECT id, person FROM shares"
    a, b = members = with_profile(tmp_path, f"{BILLS}; {SHARES['numbered']}; {tips}", PROFILE, rows)
    a.do("DELETE FROM tips WHERE text = 'Bob'; DELETE FROM shares WHERE person = 'Bob'")
    for device, name in ((a, "Cy"), (b, "Di")):
        device.do(f"INSERT INTO shares (bill, person) VALUES (1, '{name}')")
        device.do(f"INSERT INTO tips (share, text) SELECT id, person FROM shares WHERE person = '{name}'")
    shown = "SELECT person, text FROM shares FULL JOIN tips ON share = shares.id ORDER BY 1, 2"
    version = members[chosen].query(shown)
    assert people(members) == ["Ann", "Bob", "Di"]
    prefer(b, members[chosen])
    assert (agreed(members, shown), listed(members)) == (version, [])


def test_opposite_choices_are_two_whole_versions_again(tmp_path):
    a, b = members = sharing(tmp_path)
    a.do("UPDATE shares SET cents = 5 WHERE person = 'Bob'; INSERT INTO shares (bill, person) VALUES (1, 'Cy')")
    b.do("UPDATE shares SET cents = 7 WHERE bill = 1 AND person = 'Ann'")
    versions = [each.query(ALL) for each in members]
    sync(*members)
    for device in members:
        device.time.now_ms += 10
        prefer(device, device)
    assert agreed(members, ALL) == versions[1]
    prefer(b, a)
    assert (agreed(members, ALL), listed(members)) == (versions[0], [])


def test_a_version_from_before_a_converting_migration_is_refused(tmp_path):
    a, b = members = sharing(tmp_path)
    a.do("UPDATE shares SET cents = 7")
    sync(*members)
    a.do("DELETE FROM shares WHERE bill = 1 AND person = 'Ann'")
    b.do("INSERT INTO shares (bill, person, cents) VALUES (1, 'Cy', 8)")
    sync(*members)
    for device in members:
        migrate(device, "UPDATE shares SET cents = cents * 100")
    before = agreed(members, ALL)
    receipts = with_cards(a, lambda card: card.settle(a.bench.key.site))
    assert any("a migration has converted" in each.text for each in receipts)
    assert agreed(members, ALL) == before


@any_key
@pytest.mark.parametrize("seed", range(4))
def test_random_versions_are_shown_and_chosen_whole(tmp_path, key, seed):
    chance = random.Random(seed)
    dense = 'tables.shares.ids = "dense"' * (key == "numbered" and seed % 2)
    members = sharing(tmp_path, key, count=chance.choice((2, 3)), profile=dense)
    original, versions = members[0].query(ALL), {}
    for device in chance.sample(members, len(members)):
        for number in range(chance.randint(1, 3)):
            one = "rowid = (SELECT {}(rowid) FROM shares WHERE bill = 1)".format(chance.choice(("min", "max")))
            statements = [f"INSERT INTO shares (bill, person) VALUES (1, 'P{device.number}{number}')"]
            statements += [f"DELETE FROM shares WHERE {one}"] * (number > 0)
            statements += [f"UPDATE shares SET cents = {chance.randrange(10**6)} WHERE {one}"] * (key != "only a key")
            device.do(chance.choice(statements))
            if chance.random() < 0.5:
                device.settle()
        versions[device] = device.query(ALL)
    for device in members:  # some devices learn of other versions before they capture their own
        for other in (each for each in members if each is not device and chance.random() < 0.3):
            device.receive(other)
    assert agreed(members, ALL) in versions.values()
    changed = [each for each in versions.values() if each != original]
    authors = [device for device in members if changed.count(versions[device]) == 1]
    if len(authors) > 1:
        prefer(chance.choice(members), author := chance.choice(authors))
        assert (agreed(members, ALL), listed(members)) == (versions[author], [])


@any_key
def test_a_part_that_was_removed_as_lost_returns_with_its_authors_next_version(tmp_path, key):
    a, b = members = sharing(tmp_path, key)
    for device, name in ((a, "Cy"), (b, "Di")):
        device.do(f"INSERT INTO shares (bill, person) VALUES (1, '{name}')")
        device.settle()
    b.receive(a)
    a.do("DELETE FROM shares WHERE bill = 1 AND person <> 'Cy'")
    a.settle()
    a.time.now_ms += 10
    b.settle()
    assert people(members) == ["Cy"]
    prefer(a, b)
    assert (people(members), listed(members)) == (["Ann", "Bob", "Di"], [])


def open_databases(mesh, folder, key):
    profile = folder / "bills.toml"
    profile.write_text(PROFILE)
    a, b = (node.database(folder / f"{number}.db", profile=profile) for number, node in enumerate(mesh))
    for db in (a, b):
        with db.migration():
            sql(db, BILLS, SHARES[key])
    sql(a, *ROWS.split(";"))
    mesh.wait_synced()
    return a, b


def remove_cy(way, node, db, folder):
    (key,) = ({"id": each} for (each,) in sql(db, "SELECT id FROM shares WHERE person = 'Cy'"))
    match way:
        case "undo":
            db.undo()
        case "revert":
            node.revert(transaction=node.activity(limit=1).transactions[0].id)
        case "remove":
            node.remove("shares", key)
        case "put":
            node.put("shares", key, {"bill": 2}, base={"bill": 1})
        case "import":
            (folder / "shares.csv").write_text(f"id,bill\n{key['id']},2\n")
            list(node.import_table("shares", folder / "shares.csv", ImportOptions(atomic=True)))


@pytest.mark.parametrize("way", ["undo", "revert", "remove", "put", "import"])
def test_a_write_through_the_node_is_a_whole_version_too(tmp_path, way):
    with BlockingLocalMesh("desk", "lap") as mesh:
        desk, lap = mesh
        a, b = open_databases(mesh, tmp_path, "numbered")
        sql(a, "INSERT INTO shares (bill, person) VALUES (1, 'Cy')")
        mesh.wait_synced()
        mesh.partition()
        remove_cy(way, desk, a, tmp_path)
        sql(b, "DELETE FROM shares WHERE bill = 1 AND person <> 'Cy'")
        mesh.heal()
        mesh.wait_synced()
        (conflict,) = (each for each in lap.conflicts() if each.table == "bills")
        assert sql(a, PEOPLE) == sql(b, PEOPLE) == [("Cy",)]

        lap.resolve_conflict(conflict.id, prefer="desk")
        mesh.wait_synced()
        assert (sql(a, PEOPLE), desk.conflicts(), lap.conflicts()) == ([("Ann",), ("Bob",)], [], [])


def test_undo_and_redo_of_parts_in_turn_are_no_conflict(tmp_path):
    with BlockingLocalMesh("desk", "lap") as mesh:
        a, b = open_databases(mesh, tmp_path, "numbered")
        before = sql(a, ALL)
        sql(a, "UPDATE shares SET cents = 300", "UPDATE bills SET total = 600 WHERE id = 1")
        sql(a, "DELETE FROM shares WHERE bill = 1", "DELETE FROM bills WHERE id = 1")
        after = sql(a, ALL)
        for action, rows in ((a.undo, before), (a.redo, after)):
            action(), action()
            mesh.wait_synced()
            assert (sql(b, ALL), [node.conflicts() for node in mesh]) == (rows, [[], []])


def test_a_losing_version_is_counted_as_one_card_and_outlasts_compaction(tmp_path):
    with BlockingLocalMesh("desk", "lap") as mesh:
        desk, lap = mesh
        a, b = open_databases(mesh, tmp_path, "natural key")
        mesh.partition()
        sql(a, "INSERT INTO shares (bill, person) VALUES (1, 'Cy')")
        until(lambda: has_logged(desk, "Cy"))
        sql(b, "DELETE FROM shares WHERE person = 'Bob'")
        mesh.heal()
        mesh.wait_synced()
        for node in mesh:
            node.compact()
        (conflict,) = (each for each in lap.conflicts() if each.table == "bills")
        assert (conflict.column, conflict.ours.value) == ("shares", "person “Ann”")
        assert sync_status(lap).conflicts == 1

        with pytest.raises(UsageError, match="another device changed these rows at the same time"):
            b.undo()

        lap.resolve_conflict(next(each.id for each in lap.conflicts() if each.table == "shares"), prefer="desk")
        mesh.wait_synced()
        assert (sql(a, PEOPLE), desk.conflicts(), lap.conflicts()) == ([("Ann",), ("Bob",), ("Cy",)], [], [])


def test_a_column_that_is_no_reference_is_refused(tmp_path):
    with pytest.raises(UsageError, match="column 'person' must refer to one synced table"):
        with_profile(tmp_path, f"{BILLS}; {SHARES['numbered']}", 'tables.shares.part_of = "person"')
