"""Old resolved conflicts of an adopted file are deleted, and open ones are kept."""

from support.working_copies import adopted

from meshnode.app_files.adoption.state import file_conflicts
from meshnode.model.conflict import Status
from meshnode.store.sqlite import meta
from meshnode.store.tables import queries
from meshnode.store.tables.pending_rows import RowId


def test_only_old_resolved_conflicts_are_deleted(tmp_path):
    (device,) = adopted(tmp_path, "CREATE TABLE t (id TEXT PRIMARY KEY, v)", "INSERT INTO t VALUES ('a', 0)", 1)

    def record(_, tx):
        table = queries.Table(tx, "main", "t")
        row = RowId(table.destination.no, table.get({"id": "a"}).key_bytes)
        statuses = {1: Status.OPEN, 2: Status.RESOLVED, 19_999: Status.RESOLVED, 20_000: Status.OPEN}
        for change, status in statuses.items():
            meta.write(tx, meta.NEXT_CONFLICT_CHANGE, change)
            version = file_conflicts.Version.local(device.bench.key.site, 0, change)
            file_conflicts.keep_value(tx, row, "v", version, version, 0, status=status)

    device.transact(record)
    assert [each.change for each in device.conflicts(everything=True)] == [20_000, 19_999, 1]
