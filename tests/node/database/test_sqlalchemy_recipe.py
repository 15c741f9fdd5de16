"""The manual's SQLAlchemy recipe, against pools, threads and the node's own writes."""

from concurrent.futures import ThreadPoolExecutor
from threading import Barrier

import pytest
from sqlalchemy import Column, Integer, MetaData, Table, create_engine, event, func, select
from sqlalchemy.orm import Session

pytestmark = pytest.mark.slow

METADATA = MetaData()
COUNTERS = Table("counters", METADATA, Column("id", Integer, primary_key=True), Column("n", Integer))
THREADS = 8  # more than the five connections that the default pool of "sqlite://" keeps


@pytest.fixture
def engines(tmp_path):
    created = []

    def open_engines(node):
        db = node.database(tmp_path / f"{len(created)}.db")
        created.append(engine := create_engine(f"sqlite:///{db.path}", creator=db.connect))
        writer = engine.execution_options()
        event.listen(writer, "begin", lambda connection: connection.exec_driver_sql("BEGIN IMMEDIATE"))
        METADATA.create_all(writer)
        return engine, writer

    yield open_engines
    for engine in created:
        engine.dispose()


def test_two_sessions_of_one_thread_have_separate_transactions(desk, engines):
    engine, writer = engines(desk)
    with Session(writer) as writing:
        writing.execute(COUNTERS.insert().values(n=1))
        with Session(engine) as reading:
            assert reading.scalar(select(func.count()).select_from(COUNTERS)) == 0
        writing.commit()
    assert desk.query("SELECT n FROM counters") == [{"n": 1}]


def test_threads_that_read_and_then_write_lose_nothing_while_changes_arrive(mesh, desk, engines):
    (engine, writer), (_, remote) = engines(desk), engines(mesh.add("lap"))
    with writer.begin() as connection:
        (counter,) = connection.execute(COUNTERS.insert().values(n=0)).inserted_primary_key
    mesh.wait_synced()
    mine, together = COUNTERS.c.id == counter, Barrier(THREADS)

    def increment(_):
        together.wait()
        for _ in range(3):
            with remote.begin() as connection:
                connection.execute(COUNTERS.insert().values(n=-1))
            with Session(writer) as session, session.begin():
                count = session.scalar(select(COUNTERS.c.n).where(mine))
                session.execute(COUNTERS.update().where(mine).values(n=count + 1))

    with Session(engine) as reader, ThreadPoolExecutor(THREADS) as threads:
        assert reader.scalar(select(COUNTERS.c.n)) == 0  # an open reading session holds no lock
        list(threads.map(increment, range(THREADS)))
        mesh.wait_synced()
        assert sorted(reader.scalars(select(COUNTERS.c.n))) == [*[-1] * 3 * THREADS, 3 * THREADS]
