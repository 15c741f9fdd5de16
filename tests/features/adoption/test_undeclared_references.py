"""A merge asks about columns that may hold the ids it changes, although no foreign key says so."""

from support.working_copies import agreed, devices, sync

from meshnode.store.tables.adopted_files import Existing

SCHEMA = """
CREATE TABLE items (id INTEGER PRIMARY KEY, title TEXT);
CREATE TABLE attributes (id INTEGER PRIMARY KEY, entity_id INTEGER, key TEXT, value TEXT, UNIQUE (entity_id, key));
"""


def test_a_merge_asks_about_an_id_column_whose_name_fits_no_table(tmp_path):
    a, b = devices(tmp_path)
    for device, title, key in ((a, "One", "mood"), (b, "Two", "rating")):
        device.do(SCHEMA)
        device.do(f"INSERT INTO items VALUES (1, '{title}'); INSERT INTO attributes VALUES (7, 1, '{key}', '')")
    a.do("UPDATE attributes SET id = 8")
    a.adopt()
    b.receive(a)
    b.adopt(existing=Existing.MERGE)

    question = b.settle(strict=False)
    assert "--reference attributes.entity_id=" in question
    assert b.signed() == []

    b.adopt(references={"attributes.entity_id": "items"})
    sync(a, b)
    joined = "SELECT title, key FROM items JOIN attributes ON entity_id = items.id ORDER BY 1, 2"
    assert agreed([a, b], joined) == [("One", "mood"), ("Two", "rating")]
