"""A position in the change feed is known only within a recorded epoch."""

import sqlite3
from contextlib import closing

from meshnode.store.log import changes
from meshnode.store.sqlite import meta, migrations
from meshnode.store.sqlite.database import Tx, no_fault


def test_no_position_is_known_before_the_first_epoch():
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as connection:
        tx = Tx(connection, no_fault)
        migrations.migrate(tx)
        meta.write(tx, meta.NEXT_CHANGE, 1)
        assert not changes.has_passed(tx, b"first", 0)
        changes.begin_epoch(tx, b"first")
        assert changes.has_passed(tx, b"first", 0)
