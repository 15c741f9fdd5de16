"""An older version's changes wait until they are converted, or are listed if they never will be."""

from contextlib import closing

import pytest
from msgspec.structs import replace
from support.own_database import held_back, signed, sql, sync_status, until

from meshnode import UsageError
from meshnode.app_files.adoption.migrations import announce, blocks
from meshnode.app_files.sqlite import app_file
from meshnode.engine.delivery import catch_up
from meshnode.store.log import schema_records

pytestmark = pytest.mark.slow

STEPS = [
    """CREATE TABLE products (id INTEGER PRIMARY KEY, name TEXT, price INTEGER);
    CREATE TABLE orders (id INTEGER PRIMARY KEY, product INTEGER REFERENCES products ON DELETE SET NULL);
    CREATE TABLE wishes (id INTEGER PRIMARY KEY, name TEXT)""",
    "UPDATE products SET price = price * 100 WHERE price > 0",
    "ALTER TABLE products ADD COLUMN note TEXT",
    "UPDATE products SET price = price * 10",
]
EUROS, CENTS = {"Tea": 3, "Water": 0}, {"Tea": 300, "Water": 0}


def start(node, version, accepts=None, *, declares_version=True):
    db = node.database(node.home.path / "shop.db")
    with db.migration(version if declares_version else None, accepts=accepts), closing(db.connect()) as connection:
        (done,) = connection.execute("PRAGMA user_version").fetchone()
        connection.executescript(";".join(["BEGIN", *STEPS[done:version], f"PRAGMA user_version = {version}; COMMIT"]))
    return db


def add(db, products):
    sql(db, *(f"INSERT INTO products (name, price) VALUES ('{name}', {price})" for name, price in products.items()))


def prices(db):
    return dict(sql(db, "SELECT name, price FROM products"))


def listed(node):
    return sorted(each.ours.value for each in node.conflicts() if each.detail.startswith("not converted"))


@pytest.fixture
def old(mesh, desk):
    """The file of `desk`, at version 1."""
    add(db := start(desk, 1), EUROS)
    return db


@pytest.mark.parametrize("declares_version", [True, False])
def test_a_new_installation_stays_empty_until_the_old_device_has_migrated(mesh, desk, old, declares_version):
    new = start(lap := mesh.add("lap"), 2, declares_version=declares_version)
    mesh.wait_synced()
    assert prices(new) == {}
    assert "from desk once the application is upgraded there" in sync_status(lap).text
    lap = mesh.restart(lap)
    new = start(lap, 3, accepts=2)
    mesh.wait_synced()
    assert prices(new) == {}
    start(desk, 3, accepts=2)
    mesh.wait_synced()
    assert prices(new) == prices(old) == CENTS
    assert (lap.conflicts(), desk.conflicts(), sync_status(lap).text) == ([], [], "Up to date")


def test_a_transaction_waits_whole_with_the_rows_that_depend_on_it(mesh, desk, old):
    sql(old, "INSERT INTO wishes (name) VALUES ('Honey')")
    new = start(lap := mesh.add("lap"), 1)
    mesh.wait_synced()
    start(lap, 2)
    sql(old, "DELETE FROM wishes", "INSERT INTO products (name, price) VALUES ('Honey', 7)")
    sql(old, "INSERT INTO orders (product) SELECT max(id) FROM products", "INSERT INTO wishes (name) VALUES ('Jam')")
    mesh.wait_synced()
    assert (prices(new), sql(new, "SELECT name FROM wishes UNION ALL SELECT id FROM orders")) == (CENTS, [("Honey",)])
    start(desk, 2)
    mesh.wait_synced()
    assert sql(new, "SELECT wishes.name, price FROM wishes, orders JOIN products ON products.id = product") == [
        ("Jam", 700)
    ]
    assert lap.conflicts() == []


@pytest.mark.parametrize(("accepts", "shown"), [(None, False), (2, True), (3, False)])
def test_an_older_versions_row_waits_unless_the_release_accepts_it(mesh, desk, accepts, shown):
    old, new = start(desk, 2), start(lap := mesh.add("lap"), 2)
    add(old, CENTS)
    mesh.wait_synced()
    start(lap, 3, accepts)
    add(old, {"Jam": 500})
    mesh.wait_synced()
    assert ("Jam" in prices(new), lap.conflicts()) == (shown, [])


def test_another_devices_migration_releases_only_what_its_file_had(mesh, desk, old):
    start(lap := mesh.add("lap"), 1)
    mesh.wait_synced()
    mesh.partition(desk)
    add(old, {"Air": 0, "Jam": 5})
    start(lap, 2)
    mesh.heal()
    new = start(tab := mesh.add("tab"), 2)
    mesh.wait_synced()
    assert prices(new) == CENTS  # although no event says that the water's price is in cents
    assert (listed(lap), listed(tab)) == ([], [])
    start(desk, 2)
    mesh.wait_synced()
    assert (prices(new), tab.conflicts()) == (CENTS | {"Air": 0, "Jam": 500}, [])


def test_a_change_that_arrives_during_a_killed_block_is_no_input(mesh, desk, old):
    there = start(lap := mesh.add("lap"), 1)
    mesh.wait_synced()
    with held_back(lap, there), closing(app_file.connect(there.path)) as file:
        blocks.begin(file, there.connection_class.file.follower.copy.session.options, 2)
        file.executescript(f"{STEPS[1]}; PRAGMA user_version = 2")
    add(old, {"Jam": 5})
    until(lambda: lap.status().events == desk.status().events == 3)
    there = start(lap := mesh.restart(lap), 2)
    new = start(mesh.add("tab"), 2)
    mesh.wait_synced()
    assert prices(there) == prices(new) == CENTS


def test_a_device_that_skips_a_version_meets_one_that_did_not(mesh, desk, old):
    there = start(lap := mesh.add("lap"), 1)
    mesh.wait_synced()
    start(lap, 2)
    start(desk, 3, accepts=2)
    add(there, {"Jam": 500})
    sql(there, "UPDATE products SET price = 350 WHERE name = 'Tea'")
    mesh.wait_synced()
    wanted = CENTS | {"Tea": 350, "Jam": 500}
    assert (prices(old), listed(desk)) == (wanted, [])
    start(lap, 3, accepts=2)
    mesh.wait_synced()
    assert (prices(old), prices(there), listed(desk), listed(lap)) == (wanted, wanted, [], [])


def test_a_readers_migration_releases_nothing_and_keeps_its_own_results(mesh, desk, old):
    reader = mesh.add("reader", paired=False)
    reader.join(desk.invite(role="reader").invite)
    read = start(reader, 1)
    mesh.wait_synced()
    start(reader, 2)
    new = start(mesh.add("tab"), 2)
    until(lambda: "upgraded there" in sync_status(list(mesh)[-1]).text)
    assert (prices(read), listed(reader), prices(new)) == (CENTS, [], {})
    start(desk, 2)
    mesh.wait_synced()
    assert prices(read) == prices(new) == CENTS


def test_only_the_author_releases_a_change_if_migrations_name_no_input(mesh, desk, old, monkeypatch):
    publish = announce.announce_version
    monkeypatch.setattr(announce, "announce_version", lambda each, change: publish(each, replace(change, input=None)))
    there = start(lap := mesh.add("lap"), 1)
    mesh.wait_synced()
    start(lap, 2)
    new = start(tab := mesh.add("tab"), 2)
    mesh.wait_synced()
    assert (prices(there), listed(lap), prices(new)) == (CENTS, [], {})
    start(desk, 2)
    mesh.wait_synced()
    assert (prices(new), tab.conflicts()) == (CENTS, [])


def test_retiring_the_author_shows_its_rows_and_lists_their_values(mesh, desk):
    add(start(desk, 1), EUROS)
    old = start(mesh.add("lap"), 1)
    mesh.wait_synced()
    here = start(desk, 2)
    add(old, {"Jam": 5})
    mesh.wait_synced()
    desk.retire("lap")
    until(lambda: listed(desk) == [5])
    assert prices(here) == CENTS | {"Jam": 5}
    sql(here, "UPDATE products SET price = 500 WHERE name = 'Jam'")
    until(lambda: not desk.conflicts())


def test_retiring_the_author_lists_every_value_if_no_column_is_known(mesh, desk):
    new = start(desk, 2)
    add(start(mesh.add("lap"), 1), EUROS)
    mesh.wait_synced()
    desk.retire("lap")
    until(lambda: prices(new) == EUROS)
    assert [each.table for each in desk.notices(kind="unconverted")] == ["products"]
    for column in ("name", "price"):  # a row lists one value at a time
        until(lambda: [each.column for each in desk.conflicts()] == [column] * len(EUROS))  # noqa: B023
        receipts = desk.settle_conflicts([each.id for each in desk.conflicts()], choice="current")
        assert all(each.settled for each in receipts), receipts
    until(lambda: not desk.conflicts())


def test_a_shown_value_is_listed_once_its_column_is_known_to_be_rewritten(mesh, desk, old):
    other = start(lap := mesh.add("lap"), 1)
    new = start(tab := mesh.add("tab"), 2, accepts=1)  # wrongly
    mesh.wait_synced()
    mesh.partition(lap)
    add(old, {"Jam": 5})
    mesh.wait_synced()
    assert (prices(new), listed(tab)) == (EUROS | {"Jam": 5}, [])
    start(lap, 2)
    mesh.heal()
    mesh.wait_synced()
    assert (prices(other), listed(tab)) == (CENTS, [5])
    start(desk, 2)
    mesh.wait_synced()
    assert (prices(new), tab.conflicts()) == (CENTS | {"Jam": 500}, [])


def test_joining_another_mesh_drops_the_input(mesh, desk):
    add(start(lap := mesh.add("lap", paired=False), 1), EUROS)
    start(lap, 2)

    def inputs():
        changes = lap.run(lambda node: node.storage.read(schema_records.version_changes))
        return [body.input for site, body in changes if site.hex() == lap.status().site]

    assert any(inputs())
    new = start(desk, 2)
    lap.join(desk.invite().invite)
    mesh.wait_synced()
    assert set(inputs()) == {None}
    assert (prices(new), desk.conflicts()) == (CENTS, [])


@pytest.mark.parametrize(("version", "accepts"), [(None, 1), (2, 3), (2, -1), (2, "1"), (2, True)])
def test_an_invalid_accepts_is_refused(desk, tmp_path, version, accepts):
    db = desk.database(tmp_path / "a.db")
    with pytest.raises(UsageError, match="`accepts` needs a `version`"), db.migration(version, accepts=accepts):
        pass


def test_a_later_migration_does_not_end_the_listing_of_a_value(mesh, desk):
    add(start(desk, 1), EUROS)
    old = start(lap := mesh.add("lap"), 1)
    mesh.wait_synced()
    here = start(desk, 2)
    add(old, {"Jam": 5})
    mesh.wait_synced()
    desk.set_role("lap", "reader")
    until(lambda: lap.status().role == "reader")
    start(lap, 2)
    until(lambda: listed(desk) == [5])
    start(desk, 4, accepts=4)
    assert (prices(here), listed(desk)) == ({"Tea": 3000, "Water": 0, "Jam": 5}, [5])


def test_a_known_column_in_one_table_does_not_replace_the_notice_for_another(mesh, desk):
    add(start(desk, 1), EUROS)
    old = start(mesh.add("lap"), 1)
    mesh.wait_synced()
    here = start(desk, 2)
    sql(old, "INSERT INTO wishes (name) VALUES ('Jam')")
    mesh.wait_synced()
    desk.retire("lap")
    until(lambda: sql(here, "SELECT name FROM wishes"))
    assert [each.table for each in desk.notices(kind="unconverted")] == ["wishes"]


HONEY = "INSERT INTO products (name, price) VALUES ('Honey', 7)"
LATE_REFERENCES = {
    "to the old change": [
        ["INSERT INTO wishes (name) VALUES ('Honey')", "INSERT INTO orders (id) VALUES (1)"],
        [HONEY],
        ["UPDATE orders SET product = (SELECT max(id) FROM products)", "UPDATE wishes SET name = 'Jam'"],
    ],
    "to a transaction that depends on it": [
        ["INSERT INTO orders (id) VALUES (1)"],
        [HONEY],
        ["INSERT INTO orders SELECT 2, max(id) FROM products", "INSERT INTO products (id) VALUES (9)"],
        ["UPDATE orders SET product = 9 WHERE id = 1"],
    ],
}


@pytest.mark.parametrize("transactions", LATE_REFERENCES.values(), ids=LATE_REFERENCES)
def test_rows_that_were_queued_before_an_old_change_wait_for_it(mesh, desk, old, transactions):
    new = start(lap := mesh.add("lap"), 1)
    mesh.wait_synced()
    start(lap, 2)
    mesh.wait_synced()
    with held_back(lap, new):
        for statements in transactions:
            sql(old, *statements)
            signed(old)
        until(lambda: lap.status().events == desk.status().events)
    mesh.wait_synced()
    assert (sql(new, "SELECT name FROM wishes UNION ALL SELECT id FROM orders"), lap.conflicts()) == ([], [])
    start(desk, 2)
    mesh.wait_synced()
    assert sql(new, "SELECT * FROM orders") == sql(old, "SELECT * FROM orders")


def test_joining_another_mesh_does_not_pass_waiting_changes_off_as_converted(mesh, desk, old):
    new = start(lap := mesh.add("lap"), 2)
    add(old, {"Jam": 5})
    mesh.wait_synced()
    lap.leave()
    with pytest.raises(UsageError, match="upgrade the application where it is older"):
        lap.join(mesh.add("tab", paired=False).invite().invite)
    assert prices(new) == {}


def test_retiring_a_device_with_fewer_migrations_keeps_the_converted_values(mesh, desk, old):
    start(lap := mesh.add("lap"), 1)
    mesh.wait_synced()
    start(lap, 2)
    mesh.wait_synced()
    with old.migration(version=3, accepts=3):
        sql(old, "UPDATE products SET price = price * 1000", "PRAGMA user_version = 3")
    mesh.wait_synced()
    desk.retire("lap")
    until(lambda: not desk.status().files[0].pending and not desk.status().files[0].awaits_upgrade)
    assert (prices(old), len(desk.conflicts())) == ({"Tea": 3000, "Water": 0}, 1)


def test_a_conflict_does_not_hide_why_a_new_installation_is_empty(mesh, desk, old):
    there = start(mesh.add("lap"), 1)
    mesh.wait_synced()
    mesh.partition()
    for price, db in enumerate((old, there), 4):
        sql(db, f"UPDATE products SET price = {price} WHERE name = 'Tea'")
    mesh.heal()
    start(tab := mesh.add("tab"), 2)
    mesh.wait_synced()
    assert sync_status(tab).text.startswith("1 conflict to decide. shop.db gets the changes from ")


@pytest.fixture(params=["in log order", "current rows first"])
def order(request, monkeypatch):
    if request.param == "current rows first":
        monkeypatch.setattr(catch_up.CatchUp, "_is_worthwhile", lambda _self, sent_to: not sent_to)


LAST_WRITES = {
    "insert": ([HONEY, "INSERT INTO orders (product) SELECT max(id) FROM products"], CENTS | {"Honey": 700}),
    "price": (["UPDATE products SET price = 4 WHERE name = 'Tea'"], CENTS | {"Tea": 400}),
    "unchanged price": (["UPDATE products SET price = 4 WHERE name = 'Water'"], CENTS | {"Water": 400}),
    "name": (["UPDATE products SET name = 'Chai' WHERE name = 'Tea'", HONEY], {"Chai": 300, "Water": 0, "Honey": 700}),
    "delete": (["DELETE FROM products WHERE name = 'Tea'"], {"Water": 0}),
}
ORDERED = "SELECT name FROM orders LEFT JOIN products ON products.id = product"


@pytest.mark.usefixtures("order")
@pytest.mark.parametrize(("statements", "converted"), LAST_WRITES.values(), ids=LAST_WRITES)
def test_a_catch_up_lacks_only_the_last_write_of_an_old_device_that_is_off(mesh, desk, statements, converted):
    there, old = start(desk, 1), start(lap := mesh.add("lap"), 1)
    sql(old, "INSERT INTO products VALUES (1, 'Tea', 3), (2, 'Water', 0)", "INSERT INTO orders (product) VALUES (1)")
    mesh.wait_synced()
    start(desk, 2)
    sql(old, *statements)
    mesh.wait_synced()
    sql(there, "INSERT INTO wishes (name) VALUES ('Jam')")
    lap.set_online(False)
    new = start(tab := mesh.add("tab", paired=False), 2)
    tab.join(desk.invite().invite)
    until(lambda: sql(new, "SELECT name FROM wishes"))
    assert (prices(new), sql(new, ORDERED)) == (prices(there), sql(there, ORDERED)) == (CENTS, [("Tea",)])
    until(lambda: tab.status().files[0].awaits_upgrade == ["lap"])
    start(lap, 2)
    lap.set_online(True)
    mesh.heal()
    mesh.wait_synced()
    assert prices(new) == prices(there) == prices(old) == converted
    assert sql(new, ORDERED) == sql(old, ORDERED)
    assert tab.status().files[0].awaits_upgrade == []


def test_upgraded_devices_go_on_syncing_a_row_with_an_awaited_edit(mesh, desk, old):
    there = start(lap := mesh.add("lap"), 1)
    mesh.wait_synced()
    start(lap, 2)
    new = start(tab := mesh.add("tab"), 2)
    sql(old, "UPDATE products SET name = 'Chai' WHERE name = 'Tea'")
    mesh.wait_synced()
    new = start(tab := mesh.restart(tab), 2)
    sql(there, "UPDATE products SET price = price + 1")
    mesh.wait_synced()
    assert (prices(new), tab.status().files[0].awaits_upgrade) == ({"Tea": 301, "Water": 1}, ["desk"])
    start(desk, 2)
    mesh.wait_synced()
    assert prices(new) == prices(there) == prices(old) == {"Chai": 301, "Water": 1}


@pytest.mark.usefixtures("order")
@pytest.mark.parametrize(
    "dependent",
    ["UPDATE products SET note = 'raw' WHERE name = 'Honey'", "INSERT INTO orders (product) SELECT id FROM products"],
)
def test_a_newer_transaction_waits_whole_if_it_depends_on_an_awaited_row(mesh, desk, dependent):
    old, there = start(desk, 2), start(mesh.add("lap"), 3, accepts=2)
    sql(old, HONEY)
    mesh.wait_synced()
    sql(there, dependent, "INSERT INTO wishes (name) VALUES ('Spoon')")
    signed(there)
    sql(there, "INSERT INTO wishes (name) VALUES ('Jam')")
    mesh.wait_synced()
    new = start(tab := mesh.add("tab"), 3)
    mesh.wait_synced()
    assert (prices(new), sql(new, "SELECT name FROM wishes"), tab.conflicts()) == ({}, [("Jam",)], [])
    start(desk, 3)
    mesh.wait_synced()
    assert (prices(new), len(sql(new, "SELECT name FROM wishes"))) == ({"Honey": 7}, 2)


def test_a_replaced_edit_that_a_migration_lacked_does_not_pass_for_converted(mesh, desk, old):
    there = start(lap := mesh.add("lap"), 1)
    mesh.wait_synced()
    with held_back(lap, there), closing(app_file.connect(there.path)) as file:
        blocks.begin(file, there.connection_class.file.follower.copy.session.options, 2)
        file.executescript(f"{STEPS[1]}; PRAGMA user_version = 2")
    for price in (4, 5):
        sql(old, f"UPDATE products SET price = {price} WHERE name = 'Water'")
        signed(old)
    until(lambda: lap.status().events == desk.status().events == 4)
    there, new = start(mesh.restart(lap), 2), start(mesh.add("tab"), 2)
    mesh.wait_synced()
    assert prices(there) == prices(new) == CENTS


def test_a_delete_that_a_reader_showed_before_its_migration_stays(mesh, desk, old):
    reader = mesh.add("reader", paired=False)
    reader.join(desk.invite(role="reader").invite)
    read, _ = start(reader, 1), start(lap := mesh.add("lap"), 1)
    mesh.wait_synced()
    start(lap, 2)
    sql(old, "DELETE FROM products WHERE name = 'Tea'")
    mesh.wait_synced()
    start(reader, 2)
    mesh.wait_synced()
    assert prices(read) == {"Water": 0}


def test_a_row_waits_alone_if_compaction_has_dropped_its_converted_value(mesh, desk, old):
    there = start(lap := mesh.add("lap"), 1)
    mesh.wait_synced()
    start(lap, 2)
    mesh.wait_synced()
    sql(old, "UPDATE products SET price = 4 WHERE name = 'Tea'")
    mesh.wait_synced()
    for node in (desk, lap):
        for conflict in node.conflicts():
            node.resolve_conflict(conflict.id, prefer="desk")
        node.compact()
    new = start(mesh.add("tab"), 2)
    mesh.wait_synced()
    assert (prices(there), prices(new)) == (CENTS, {"Water": 0})


def start_with_setting(node, release, **declared):
    """Run the steps that the file's settings row does not count, and return the file with those steps' numbers."""
    db = node.database(node.home.path / "shop.db")
    with db.migration(**declared), closing(db.connect()) as connection:
        connection.execute("CREATE TABLE IF NOT EXISTS settings (key TEXT PRIMARY KEY, value)")
        (done,) = connection.execute("SELECT total(value) FROM settings WHERE key = 'schema_version'").fetchone()
        steps = range(int(done), release)
        record = f"REPLACE INTO settings VALUES ('schema_version', {release})"
        connection.executescript(";".join(["BEGIN", *(STEPS[each] for each in steps), record, "COMMIT"]))
    return db, [each + 1 for each in steps]


def test_a_version_in_a_settings_row_orders_the_releases(mesh, desk):
    old, _ = start_with_setting(desk, 1)
    add(old, EUROS)
    there, _ = start_with_setting(lap := mesh.add("lap"), 1)
    new, _ = start_with_setting(tab := mesh.add("tab"), 2)
    mesh.wait_synced()
    assert (prices(there), prices(new)) == (EUROS, {})
    for node, steps in ((tab, []), (lap, [2]), (desk, [2])):
        assert start_with_setting(node, 2)[1] == steps
        mesh.wait_synced()
    assert prices(old) == prices(there) == prices(new) == CENTS
    assert [each for node in mesh for each in node.conflicts()] == []


def test_an_accepted_versions_settings_row_does_not_make_a_migration_run_again(mesh, desk):
    start_with_setting(lap := mesh.add("lap"), 3, version=3, accepts=2)
    old, _ = start_with_setting(desk, 2, version=2)
    add(old, CENTS)
    mesh.wait_synced()
    new, steps = start_with_setting(lap, 3, version=3, accepts=2)
    assert (steps, prices(new), start_with_setting(desk, 3, version=3)[1]) == ([], CENTS, [3])
