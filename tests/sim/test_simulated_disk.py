"""The simulated disk produces only states that a real crash can leave."""

import sqlite3
from contextlib import closing

from meshnode.store.sqlite.database import Database
from sim.chance import Chance
from sim.disk import Disk


def test_a_checkpointed_commit_is_not_torn(tmp_path):
    for seed in range(5):
        disk = Disk(tmp_path / f"{seed}", b"")
        with closing(Database(disk.path, sqlite=sqlite3)) as database:
            disk.opened()
            for size in (1, 2**20):  # the second commit starts a checkpoint
                disk.begin()
                with database.transaction() as tx:
                    tx.execute("CREATE TABLE IF NOT EXISTS t (data)")
                    tx.execute("INSERT INTO t VALUES (zeroblob(?))", (size,))
            assert disk.crash(Chance(seed), unsure=True) == "kept"
