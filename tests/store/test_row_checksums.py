"""A table's checksums follow its rows through every write, in any order of delivery."""

import random

from support.engines import PLAIN, MemoryBench

from meshnode.store.tables import row_checksums


def random_events(bench, chance):
    def columns():
        return None if chance.random() < 0.2 else dict.fromkeys(chance.sample("abc", chance.randint(0, 3)), 1)

    return [bench.event(chance.choice((2, 3)), at, {"id": chance.randrange(8)}, columns()) for at in range(120)]


def checksums(bench):
    found = bench.read(row_checksums.read, bench.sql("SELECT no FROM meshnode_tables")[0][0])
    return found.complete, found.rows, {name: value for name, value in found.columns.items() if value}


def bench_with_table():
    bench = MemoryBench()
    bench.engine.register_table(PLAIN)
    return bench


def test_the_running_checksums_equal_those_of_a_scan_and_of_another_order():
    chance, one, other = random.Random(1), bench_with_table(), bench_with_table()
    events = random_events(one, chance)
    for event in events:
        one.deliver_verified([event])
    chance.shuffle(events)
    for start in range(0, len(events), 30):
        other.deliver_verified(events[start : start + 30])
    running = checksums(one)
    assert all(running)
    assert checksums(other) == running

    ((table_no,),) = one.sql("SELECT no FROM meshnode_tables")
    transact = one.engine.context.transact
    transact(lambda tx: row_checksums.discard(tx, table_no))
    assert not checksums(one)[0]
    error = one.read(row_checksums.measure_error, table_no)
    during_scan = one.event(2, 500, {"id": 1}, {"a": 2})
    for bench in (one, other):
        bench.deliver_verified([during_scan])
    transact(lambda tx: row_checksums.correct(tx, table_no, error))
    assert checksums(one) == checksums(other) != running
