"""Old versions of large rows are stored as deltas, and nothing else can tell."""

import asyncio
import random
import sqlite3
import tracemalloc
from contextlib import closing

import pytest
from support.damage import execute, overwrite, pages_of, query
from support.older_formats import BACK_TO_FORMAT_13
from support.verbs import call, done
from support.working_copies import adopted, agreed, sync

from meshnode import Home
from meshnode.bench.homes import create_founder_home
from meshnode.mesh.retention import maintenance
from meshnode.node.local import open_local
from meshnode.store.log import changes, event_log, large_events
from meshnode.store.tables import queries

pytestmark = pytest.mark.slow

T, KEY = "notes", {"id": "k"}
USED = (
    "SELECT (page_count - freelist_count) * page_size FROM pragma_page_count, pragma_freelist_count, pragma_page_size"
)
DELTAS = "SELECT position FROM meshnode_log WHERE substr(event, 1, 1) = x'03' AND substr(event, 2, 8) <> zeroblob(8)"


def typed(count, size=20_000, seed=0):
    """Return the versions of a note into which one character at a time is typed."""
    rng = random.Random(seed)
    versions = ["".join(rng.choices("etaoin shrdlu\n", k=size))]
    while len(versions) < count:
        at = rng.randrange(size)
        versions.append(versions[-1][:at] + "x" + versions[-1][at:])
    return versions


async def start(devices, names="a", **options):
    nodes = await devices.create(*names)
    for node in nodes:
        await node.add_table(T, {"id": "TEXT"}, {"body": "TEXT"}, **options)
    return nodes


async def save(node, versions, key=KEY):
    for body in versions:
        await node.put(T, key, {"body": body})


async def select(node, sql):
    return await node.storage.read(lambda tx: [value for (value,) in tx.execute(sql)])


async def bodies(node, key=KEY):
    """Return a note's versions from its history, oldest first."""
    page = await node.history(T, key)
    entries = list(page.entries)
    while page.more:
        page = await node.history(T, key, before=entries[-1].event)
        entries += page.entries
    return [each.changes[0].new for each in reversed(entries)]


async def logged(node):
    positions = await select(node, "SELECT position FROM meshnode_log")
    return await node.storage.read(lambda tx: [event_log.read_at(tx, each) for each in positions])


@pytest.mark.parametrize(("size", "merge"), [(3000, None), (10_000, None), (50_000, None), (50_000, {"body": "text"})])
async def test_an_edit_takes_under_2_kb_on_the_author_and_the_receiver(devices, size, merge):
    nodes = a, b = await start(devices, "ab", merge=merge)
    versions, used = typed(220, size), []
    for part in versions[:20], versions[20:]:
        await save(a, part)
        assert len(await select(a, DELTAS)) < 20, "events that no member has stay whole"
        await devices.send(a, b)
        await devices.send(b, a)  # acknowledges them
        await maintenance.shrink_old_versions(a.storage)
        used.append([(await select(each, USED))[0] for each in nodes])
    assert max(after - before for before, after in zip(*used, strict=True)) < 200 * 2000
    assert await logged(a) == await logged(b)
    assert await bodies(b) == versions


async def test_edits_of_a_row_with_an_attachment_are_as_small(devices):
    (a,) = await start(devices)
    await a.alter_table(T, add_columns={"file": "TEXT"})
    file = await a.add_attachment(b"content", name="a.txt")
    (before,) = await select(a, USED)
    for body in typed(100):
        await a.put(T, KEY, {"body": body, "file": file})
    assert (await select(a, USED))[0] - before < 100 * 2000


def test_edits_in_an_adopted_file_are_as_small(tmp_path):
    versions = typed(101)
    members = a, b = adopted(
        tmp_path, "CREATE TABLE notes (id INTEGER PRIMARY KEY, body)", f"INSERT INTO notes VALUES (1, '{versions[0]}')"
    )
    ((before,),) = b.bench.sql(USED)
    for body in versions[1:]:
        a.do(f"UPDATE notes SET body = '{body}'")
        sync(*members)
    assert b.bench.sql(USED)[0][0] - before < 100 * 2000
    assert agreed(members, "SELECT body FROM notes") == [(versions[-1],)]


async def test_a_long_history_is_never_in_memory_whole(devices, clock):
    (a,) = await start(devices)
    versions = typed(200, 100_000)
    await save(a, versions[:1])
    then = clock.mark()
    for body in versions[1:]:
        clock.mark()
        await save(a, [body])
    tracemalloc.start()
    try:
        assert (await a.history(T, KEY)).more
        assert len((await a.activity()).transactions) > 10
        assert (await a.preview_revert(T, to_ms=then)).rows[0].changes[0].new == versions[0]
        assert tracemalloc.get_traced_memory()[1] < sum(map(len, versions)) / 3
    finally:
        tracemalloc.stop()


async def test_the_change_feed_and_the_listed_sizes_are_unchanged(devices):
    (a,) = await start(devices)
    versions = typed(12, 3000)
    await save(a, versions)
    assert len(await select(a, DELTAS)) == 10
    feed = await a.storage.read(lambda tx: queries.changes_since(tx, 0, 100, 10**9))
    assert [each.change.values["body"] for each in feed] == versions
    assert [each.change.old.get("body") for each in feed] == [None, *versions[:-1]]
    assert [each.size for each in (await a.events()).events] == [len(each) for each in await logged(a)]


async def test_both_sides_of_a_conflict_stay_whole(devices, clock):
    a, b = await start(devices, "ab")
    versions = typed(8)
    await save(a, versions[:6])
    await devices.send(a, b)
    await save(a, versions[6:7])
    clock.mark()
    await save(b, versions[7:])
    await devices.send(a, b)
    assert len(await b.conflicts()) == 1
    assert await select(b, DELTAS) == [2, 3, 4, 5, 6]


async def test_a_version_that_becomes_current_again_is_stored_whole(devices, clock):
    a, b = await start(devices, "ab")
    versions = typed(10)
    await save(b, versions[:5])
    then = clock.mark()
    await save(b, versions[5:])
    await devices.send(b, a)
    await a.retire((await b.status()).site, at_ms=then)
    assert await bodies(a) == versions[:5]
    assert await select(a, DELTAS) == [2, 3, 4]
    assert not (await a.check()).count


async def test_deltas_outlive_their_source_and_removing_them_frees_space(devices, clock):
    (a,) = await start(devices)
    versions = typed(80)
    await save(a, versions[:20])
    then = clock.mark()
    await save(a, versions[20:])
    await a.evict(T, before_ms=then)
    assert await bodies(a) == versions[20:]
    assert len(await select(a, DELTAS)) == 58
    assert not (await a.check()).count

    (before,), positions = await select(a, USED), await select(a, DELTAS)
    await a.storage.transact(lambda _context, tx: event_log.remove(tx, positions))
    assert (await select(a, USED))[0] < before + 2 * changes.RECENT_BYTES, "only recent changes get a copy"


async def test_forget_erases_every_version_and_spares_a_similar_row(devices, monkeypatch):
    monkeypatch.setattr("meshnode.store.sqlite.row_hashes.row_hash", lambda _table_no, _key: 1)
    (a,) = await start(devices)
    versions, other = typed(10), {"id": "other"}
    await save(a, [f"{each} the secret" for each in versions], {"id": "private key"})
    await save(a, versions, other)
    assert (await a.forget(T, {"id": "private key"})).events == 10
    assert await bodies(a, other) == versions
    assert await select(a, "SELECT count(*) FROM meshnode_large_events") == [10]
    assert not any(b"private key" in each.read_bytes() for each in a.home.path.glob("meshnode.db*"))


@pytest.fixture
def home(tmp_path, monkeypatch):
    """A stopped node with 30 versions of a note, of which 10 depend on each source."""
    monkeypatch.setattr(large_events, "MOST_DELTAS", 10)

    async def write():
        made = await create_founder_home(tmp_path / "a")
        async with open_local(made, writing=True) as node:
            await node.add_table(T, {"id": "TEXT"}, {"body": "TEXT"})
            await save(node, typed(30))
        return made.path

    return asyncio.run(write())


def stored_bodies(home):
    async def read():
        async with open_local(Home(home), writing=True) as node:
            await maintenance.shrink_old_versions(node.storage)
            return await bodies(node)

    return asyncio.run(read())


@pytest.mark.parametrize(("position", "lost"), [(12, range(11, 22)), (15, [14])], ids=["source", "delta"])
def test_damage_loses_only_the_versions_that_depend_on_it(home, position, lost):
    cut = f"UPDATE meshnode_log SET event = substr(event, 1, length(event) - 9) WHERE position = {position}"
    execute(home / "meshnode.db", cut)
    assert call(home, "check").code == 1
    done(home, "check", "--repair")
    assert stored_bodies(home) == [each for at, each in enumerate(typed(30)) if at not in lost]
    done(home, "check")


def test_a_rebuilt_database_has_every_version(home):
    overwrite(home / "meshnode.db", pages_of(home / "meshnode.db", "meshnode_large_events", "leaf")[0])
    done(home, "check", "--repair")
    assert list(home.glob("damaged-*"))
    assert stored_bodies(home) == typed(30)
    assert len(query(home, DELTAS)) == 26


def test_a_backup_restores_every_version(home, tmp_path):
    done(home, "backup", str(tmp_path / "backup"))
    done(tmp_path / "restored", "restore", str(tmp_path / "backup"))
    assert stored_bodies(tmp_path / "restored") == typed(30)


def test_the_versions_in_a_database_of_format_13_shrink(home):
    with closing(sqlite3.connect(home / "meshnode.db")) as db, db:
        whole = [(event_log.read_at(db, at), at) for at in range(1, 31)]
        db.executemany("UPDATE meshnode_log SET event = ? WHERE position = ?", whole)
        for statement in (*BACK_TO_FORMAT_13, "UPDATE meshnode_meta SET value = 13 WHERE name = 'format'"):
            db.execute(statement)
    assert stored_bodies(home) == typed(30)
    assert len(query(home, DELTAS)) == 26
    done(home, "check")
