"""A value that a migration has missed is a conflict on every device that shows it."""

import pytest
from support.working_copies import agreed, listed, migrate, sync, with_profile

from meshnode.app_files.adoption.showing import unconverted
from meshnode.review.conflicts.cards import Card
from meshnode.review.conflicts.causes import Causes
from meshnode.review.conflicts.plans import Scope

pytestmark = pytest.mark.slow

SHOP = "CREATE TABLE product (id TEXT PRIMARY KEY, code UNIQUE, price, cost)"
ROWS = "INSERT INTO product VALUES ('milk', 1, 2, 1), ('rice', 2, 3, 1)"
TO_CENTS = "UPDATE product SET price = price * 100"
NEW_CENTS = "ALTER TABLE product ADD cents; UPDATE product SET cents = price * 100; ALTER TABLE product DROP price"
TEA = "SELECT price FROM product WHERE id = 'tea'"
SHOW_TEA = "DELETE FROM product WHERE id = 'rival'"


def with_hidden_tea(folder, count=2):
    members = a, b, *_ = with_profile(folder, SHOP, None, ROWS, count)
    a.do("INSERT INTO product VALUES ('rival', 7, 4, 4)")
    b.do("INSERT INTO product VALUES ('tea', 7, 5, 5)")
    assert agreed((a, b), TEA) == []
    return members


def upgrade(members, sql=TO_CENTS, **options):
    for device in members:
        migrate(device, sql, **options)
        sync(*members)


def missed(members):
    return [(each.column, each.ours.value) for each in listed(members) if each.is_unconverted]


@pytest.mark.parametrize("stopped", [False, True])
def test_every_device_lists_the_value_until_it_is_corrected(stopped, tmp_path):
    members = a, b, c = with_hidden_tea(tmp_path, 3)
    upgrade((a, b), stopped=stopped)
    assert missed((a, b)) == []
    a.do(SHOW_TEA)
    migrate(c, TO_CENTS)  # it has never had the row
    assert (agreed(members, TEA), missed(members)) == ([(5,)], [("price", 5)])
    c.do("UPDATE product SET price = 500 WHERE id = 'tea'")
    assert (agreed(members, TEA), listed(members)) == ([(500,)], [])


def test_each_column_is_confirmed_by_itself(tmp_path):
    members = a, b = with_hidden_tea(tmp_path)
    upgrade(members, f"{TO_CENTS}, cost = cost * 100")
    a.do(SHOW_TEA)
    for column in ("cost", "price"):
        assert missed(members) == [(column, 5)]
        b.resolve(b.conflicts()[0], first=True)
    assert (agreed(members, TEA), listed(members)) == ([(5,)], [])


def test_keeping_a_row_does_not_confirm_its_unconverted_value(tmp_path):
    members = a, b, c = with_profile(tmp_path, SHOP, None, f"{ROWS}, ('tea', 3, 1, 1)", 3)
    migrate(a, TO_CENTS)
    a.time.now_ms += 60_000
    a.do("DELETE FROM product WHERE id = 'tea'")
    sync(*members, strict=False)  # the delete waits for b's upgrade, so b's edit is signed as a whole row
    c.do("INSERT INTO product VALUES ('rival', 7, 4, 4)")
    b.do("UPDATE product SET code = 7, price = 5 WHERE id = 'tea'")
    sync(*members, strict=False)
    for device in (b, c):
        migrate(device, TO_CENTS)
        sync(*members, strict=False)
    a.do(SHOW_TEA)
    assert missed(members) == [("price", 5)]
    (with_delete,) = (each for each in listed((b, a, c)) if each.column is None)
    b.resolve(with_delete, first=with_delete.write is with_delete.sides[0])
    assert (agreed(members, TEA), missed(members)) == ([(5,)], [("price", 5)])


def card_of(members):
    conflicts = listed(members)

    def view(workspace):
        causes = Causes(workspace.tx, workspace.context.membership)
        return Card(Scope(workspace.context, causes, workspace), *causes.groups(conflicts)).view()

    return members[0].copy.session.run(view)


def test_the_card_offers_to_keep_or_correct_the_value(tmp_path):
    members = a, _ = with_hidden_tea(tmp_path)
    upgrade(members)
    a.do(SHOW_TEA)
    card = card_of(members)
    assert card.title.endswith("price was not converted")
    assert [each.label.split()[0] for each in card.choices if not each.unavailable] == ["Keep", "Write", "Dismiss"]


def test_a_postponed_conversion_is_not_taken_for_the_next_migration(tmp_path):
    members = a, b = with_profile(tmp_path, SHOP, None, ROWS)
    add_stock = "ALTER TABLE product ADD stock"
    a.do("INSERT INTO product VALUES ('rival', 7, 4, 4)")
    migrate(b, TO_CENTS)
    b.do("INSERT INTO product VALUES ('tea', 7, 500, 5)")
    migrate(b, add_stock, version=2)
    b.do("UPDATE product SET price = 250 WHERE id = 'milk'")  # while this waits, `a` postpones its own result
    sync(*members)
    upgrade([a])
    assert len(a.conflicts()) == 1  # tea has arrived, and is hidden
    upgrade([a], add_stock, version=2)
    a.do(SHOW_TEA)
    assert (agreed(members, TEA), missed(members)) == ([(500,)], [])


def test_another_device_that_shows_the_row_converts_it(tmp_path):
    members = a, b = with_hidden_tea(tmp_path)
    migrate(b, TO_CENTS)
    a.do("UPDATE product SET code = 8 WHERE id = 'rival'")
    sync(*members)
    assert (a.conflicts(), len(b.conflicts())) == ([], 1)
    migrate(a, TO_CENTS)
    assert (agreed(members, TEA), listed(members)) == ([(500,)], [])


@pytest.mark.parametrize(
    ("migration", "expected"),
    [
        ("ADD cents; UPDATE product SET cents = price * 100; ALTER TABLE product DROP price", [("cents", None)]),
        ("RENAME price TO euros", []),
        ("ADD stock DEFAULT 0", []),
        ("ADD stock DEFAULT 0; UPDATE product SET price = price", []),
        ("ADD slug; UPDATE product SET slug = upper(id)", [("slug", None)]),
        ("ADD state; UPDATE product SET state = 'sold'", [("state", None)]),
    ],
)
def test_a_new_column_counts_only_if_the_migration_may_have_computed_it(migration, expected, tmp_path):
    members = a, _ = with_hidden_tea(tmp_path)
    upgrade(members, f"ALTER TABLE product {migration}")
    a.do(SHOW_TEA)
    assert missed(members) == expected


@pytest.mark.parametrize("edit_is_later", [False, True])
def test_a_row_that_is_restored_after_the_migration(edit_is_later, tmp_path):
    members = a, b = with_profile(tmp_path, SHOP, None, f"{ROWS}, ('tea', 7, 5, 5)")
    steps = [(a, "DELETE FROM product WHERE id = 'tea'"), (b, "UPDATE product SET cost = 6 WHERE id = 'tea'")]
    for device, sql in steps if edit_is_later else reversed(steps):
        device.do(sql)
    sync(*members)
    upgrade(members)
    (conflict,) = listed(members)
    a.resolve(conflict, first=conflict.ours.is_write)
    assert (agreed(members, TEA), missed(members)) == ([(5,)], [("price", 5)])


@pytest.mark.parametrize("edit_is_later", [False, True])
def test_a_row_that_is_restored_after_its_column_was_replaced(edit_is_later, tmp_path):
    members = a, b = with_profile(tmp_path, SHOP, None, f"{ROWS}, ('tea', 7, 5, 5)")
    steps = [(a, "DELETE FROM product WHERE id = 'tea'"), (b, "UPDATE product SET cost = 6 WHERE id = 'tea'")]
    for device, sql in steps if edit_is_later else reversed(steps):
        device.do(sql)
    sync(*members)
    upgrade(members, NEW_CENTS)
    (conflict,) = listed(members)
    a.resolve(conflict, first=conflict.ours.is_write)
    assert missed(members) == [("cents", None)]
    assert "Before the migration, price was 5." in card_of(members).summary


@pytest.mark.parametrize("value", ["upper(id)", "'sold'"])
def test_a_row_that_is_restored_after_a_migration_filled_a_new_column(value, tmp_path):
    members = a, b = with_profile(tmp_path, SHOP, None, f"{ROWS}, ('tea', 7, 5, 5)")
    b.do("UPDATE product SET cost = 6 WHERE id = 'tea'")
    a.do("DELETE FROM product WHERE id = 'tea'")
    sync(*members)
    upgrade(members, f"ALTER TABLE product ADD label; UPDATE product SET label = {value}")
    (conflict,) = listed(members)
    a.resolve(conflict, first=conflict.ours.is_write)
    assert missed(members) == [("label", None)]
    assert "The migration gave it no value." in card_of(members).summary
    b.do("UPDATE product SET label = 'TEA' WHERE id = 'tea'")
    assert (agreed(members, "SELECT label FROM product WHERE id = 'tea'"), listed(members)) == ([("TEA",)], [])


def test_a_new_row_does_not_inherit_a_replaced_column_from_a_deleted_row_with_its_key(tmp_path):
    members = a, b = with_profile(tmp_path, SHOP, None, f"{ROWS}, ('tea', 7, 5, 5)")
    b.do("DELETE FROM product WHERE id = 'tea'")
    sync(*members)
    a.do("INSERT INTO product VALUES ('rival', 7, 4, 4)")
    b.do("INSERT INTO product (id, code) VALUES ('tea', 7)")
    sync(*members)
    upgrade(members, NEW_CENTS)
    a.do(SHOW_TEA)
    assert missed(members) == [("cents", None)]
    assert "price was" not in card_of(members).summary


def test_a_row_that_gets_another_id_takes_along_the_value_of_a_replaced_column(tmp_path):
    schema, rows = "CREATE TABLE product (id INTEGER PRIMARY KEY, price)", "INSERT INTO product VALUES (1, 2), (2, 3)"
    members = a, b = with_profile(tmp_path, schema, None, rows)
    a.do("INSERT INTO product VALUES (4711, 4)")
    b.do("INSERT INTO product VALUES (4711, 5)")
    sync(*members)
    upgrade(members, NEW_CENTS)
    a.resolve(*listed(members), first=True)
    assert missed(members) == [("cents", None)]
    assert "Before the migration, price was 5." in card_of(members).summary


def test_a_row_that_gets_another_id_after_the_migration(tmp_path):
    members = a, b = with_profile(tmp_path, "CREATE TABLE product (id INTEGER PRIMARY KEY, price)", None)
    a.do("INSERT INTO product VALUES (4711, 4)")
    b.do("INSERT INTO product VALUES (4711, 5)")
    sync(*members)
    upgrade(members)
    a.resolve(*listed(members), first=True)
    assert (agreed(members, "SELECT price FROM product ORDER BY 1"), missed(members)) == (
        [(5,), (400,)],
        [("price", 5)],
    )


def test_more_values_than_a_definition_can_list_are_reported(tmp_path, monkeypatch):
    monkeypatch.setattr(unconverted, "MAX_WRITES", 0)
    a, _ = with_hidden_tea(tmp_path)
    migrate(a, TO_CENTS)
    ((sample,),) = a.bench.sql("SELECT sample FROM meshnode_notices WHERE kind = 'schema-limit'")
    assert "has missed column 'price'" in sample
