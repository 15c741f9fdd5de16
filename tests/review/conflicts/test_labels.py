"""Cards in the words of an application's users."""

import pytest
from support.own_database import sql

from meshnode import UsageError
from meshnode.testing import BlockingLocalMesh

pytestmark = pytest.mark.slow

SCHEMA = (
    "CREATE TABLE txn (id INTEGER PRIMARY KEY, descr TEXT)",
    "CREATE TABLE splt (id INTEGER PRIMARY KEY, txn_id REFERENCES txn ON DELETE CASCADE, amt, ext_id)",
)
LABELS = {"txn": "entry/entries", "splt": "share", "splt.amt": "amount", "splt.txn_id": "entry"}


def test_cards_use_the_labels_and_show_no_ids():
    with BlockingLocalMesh("desk", "lap") as mesh:
        desk, _ = mesh
        here, there = databases = [node.database(node.home.path / "app.db") for node in mesh]
        for db in databases:
            with db.migration():
                sql(db, *SCHEMA)
        sql(
            here,
            "INSERT INTO txn VALUES (701, 'Rent')",
            "INSERT INTO splt VALUES (702, 701, 5, 703), (704, NULL, 6, 705)",
        )
        mesh.wait_synced()
        mesh.partition()
        sql(here, "UPDATE splt SET amt = 10 WHERE id = 702")
        sql(there, "UPDATE splt SET amt = 20 WHERE id = 702")
        sql(here, "DELETE FROM splt WHERE id = 704")
        sql(there, "UPDATE splt SET amt = 30 WHERE id = 704")
        mesh.heal()
        mesh.wait_synced()

        ids = [each.id for each in desk.conflicts()]
        cards = desk.explain_conflicts(ids, labels=LABELS)
        assert sorted(each.title for each in cards) == [
            "Share (amount 30): deleted on one device, changed on another",
            "Share of “Rent”: different values for amount",
        ]
        words = [(card.summary, [x.effect for x in card.choices], [x.fields for x in card.sides]) for card in cards]
        assert not any(raw in str(words) for raw in ("70", "amt", "splt", "_id"))
        assert "id=702" in str(desk.explain_conflicts(ids))
        with pytest.raises(UsageError, match="labels"):
            desk.explain_conflicts(ids, labels={"txn": 1})
