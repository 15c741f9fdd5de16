"""The commands `history`, `revert`, `rows`, `query` and `stop`, and the times that they accept."""

import asyncio
import json
import sqlite3
from contextlib import closing

import pytest
from support.attached import attached, serving_node
from support.nodes import loopback
from support.older_formats import BACK_TO_FORMAT_11
from support.verbs import call, done

from meshnode import Node, UsageError
from meshnode.api.times import parse_time
from meshnode.control.client import ControlClient
from meshnode.control.server import serve_node
from meshnode.home.directory import Home
from meshnode.store.sqlite import row_hashes
from meshnode.store.sqlite.stored_events import unpack

pytestmark = pytest.mark.slow


@pytest.fixture
def home(tmp_path, clock):
    home = tmp_path / "home"
    done(home, "init", "--name", "desk")
    done(home, "table", "add", "t", "--key", "id:TEXT", "--column", "v:TEXT")
    for key, value in (("zoo", "a\x1b[2J"), ("apple", "b")):
        done(home, "put", "t", f"id={key}", f"v={value}")
    return home


def parsed(home, *arguments):
    return json.loads(done(home, *arguments, "--output", "json").out)


def first_column(result):
    return [line.split()[0] for line in result.out.splitlines()[1:]]


def test_a_delete_is_shown_previewed_confirmed_and_reverted(home, clock):
    then, before = str(clock.mark()), parsed(home, "rows", "t")
    done(home, "rm", "t", "id=zoo")
    assert first_column(done(home, "rows", "t", "--at", then)) == ["apple", "zoo"]
    shown = done(home, "history", "t", "id=zoo").out.splitlines()
    assert shown[1].split()[1:] == ["desk", "delete", "v", r"a\x1b[2J"]
    refused = call(home, "revert", "t", "--to", then)
    assert (refused.code, "1 to restore" in refused.err, "\x1b" in refused.err) == (2, True, False)
    assert parsed(home, "revert", "t", "--to", then, "--dry-run")["restored"] == 1
    assert parsed(home, "query", "SELECT count(*) AS n FROM t") == [{"n": 1}]
    assert "1 restored" in done(home, "revert", "t", "id=zoo", "--to", then, "--yes").out
    assert parsed(home, "rows", "t") == before


def test_a_transaction_is_undone_by_the_id_that_history_lists(home, clock):
    then, before = str(clock.mark()), parsed(home, "rows", "t")
    done(home, "rm", "t", "id=zoo")
    listed = done(home, "history")
    assert ("delete" in listed.out.splitlines()[1], "\x1b" in listed.out) == (True, False)
    assert [call(home, "revert", *each, "--yes").code for each in ([], ["t"])] == [2, 2]
    assert "restore  t id=" in done(home, "revert", "--to", then, "--dry-run").out
    assert "1 restored" in done(home, "revert", first_column(listed)[0], "--yes").out
    assert parsed(home, "rows", "t") == before


def test_a_table_is_listed_in_key_order_unless_another_is_given(home):
    assert first_column(done(home, "rows", "t")) == ["apple", "zoo"]
    assert first_column(done(home, "rows", "t", "--order", "id desc")) == ["zoo", "apple"]
    assert parsed(home, "rows", "t", "--where", "v = 'b'") == [{"id": "apple", "v": "b"}]


@pytest.mark.parametrize("compacted", [False, True])
def test_format_8_is_indexed_and_its_dropped_history_is_not_trusted(home, clock, compacted, monkeypatch, caplog):
    monkeypatch.setattr(row_hashes, "BUILD_STEP", 2)
    then = str(clock.mark())
    done(home, "put", "t", "id=apple", "v=c")
    if compacted:
        done(home, "compact")
    with closing(sqlite3.connect(Home(home).database_path)) as db:
        db.create_function("unpack", 1, unpack)
        db.executescript(";".join(BACK_TO_FORMAT_11))
        db.executescript(
            "UPDATE meshnode_log SET event = unpack(event); DELETE FROM meshnode_changes;"
            "DROP INDEX meshnode_changes_position; ALTER TABLE meshnode_changes DROP COLUMN position;"
            "DROP TRIGGER meshnode_log_dereferenced; DROP TABLE meshnode_waiting; DROP TABLE meshnode_blobs;"
            "DROP TABLE meshnode_blob_chunks; DROP TABLE meshnode_blob_refs; DROP TABLE meshnode_blob_holders;"
            "DROP TABLE meshnode_log_rows; DROP TABLE meshnode_history_gaps;"
            "DELETE FROM meshnode_schema_records WHERE cut; DROP INDEX meshnode_schema_records_table;"
            "ALTER TABLE meshnode_schema_records DROP COLUMN cut;"
            "CREATE UNIQUE INDEX meshnode_schema_records_table ON meshnode_schema_records (signer, schema, name);"
            "UPDATE meshnode_meta SET value = 8 WHERE name = 'format'"
        )
    assert len(parsed(home, "history", "t", "id=apple")) == (1 if compacted else 2)
    assert "upgrading" in caplog.text
    assert "only a SELECT" in call(home, "query", f"ATTACH '{home}/other.db' AS other").err
    result = call(home, "revert", "t", "--to", then, "--yes")
    assert (result.code, "the log was compacted" in result.err) == (int(compacted), compacted)
    assert parsed(home, "get", "t", "id=apple")["v"] == ("c" if compacted else "b")


def test_check_finds_and_repairs_a_damaged_index(home):
    with closing(sqlite3.connect(Home(home).database_path)) as db:
        db.executescript("DELETE FROM meshnode_log_rows")
    assert "index by row" in call(home, "check").out
    done(home, "check", "--repair")
    assert len(parsed(home, "history", "t", "id=zoo")) == 1


async def test_an_attached_app_queries_and_reverts_its_own_schema(tmp_path):
    async with serving_node(tmp_path / "n") as node, attached(tmp_path, tmp_path / "n") as app:
        await app.add_table("items", {"id": "TEXT"}, {"title": "TEXT"})
        then = (await node.put("notes.items", {"id": "k"}, {"title": "kept"})).hlc[0]
        while (await node.put("notes.items", {"id": "k"}, {"title": "kept"})).hlc[0] == then:
            pass  # until the clock has moved on
        await app.table("items").delete("k")
        assert (await app.history("items", {"id": "k"})).entries[0].action == "delete"
        assert [len(page.rows) async for page in app.find_rows("items", at_ms=then)] == [1]
        await app.revert("items", to_ms=then)
        assert (await app.run_query("SELECT title FROM items")).rows == [{"title": "kept"}]
        for sql, error in {
            "DELETE FROM items": "only a SELECT",
            "SELECT 1; SELECT 2": "one statement",
            "PRAGMA query_only = OFF": "only a SELECT",
        }.items():
            with pytest.raises(UsageError, match=error):
                await app.run_query(sql)
        endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT count(*) FROM n"
        with pytest.raises(UsageError, match="time limit"):
            await app.run_query(endless, timeout_s=0.01)
        with pytest.raises(UsageError, match="64 MiB"):
            await app.run_query("SELECT zeroblob(34000000) FROM (VALUES (1), (2))")
        with pytest.raises(UsageError, match="too big"):
            await app.run_query("SELECT zeroblob(900000000)")
        with pytest.raises(UsageError, match="inside an application"):
            await (await ControlClient.connect(node.home)).stop()


async def test_stop_waits_for_the_node_and_succeeds_if_none_runs(tmp_path):
    stop, config = asyncio.Event(), loopback()
    async with Node(tmp_path, config=config) as node, serve_node(node, node.home, config, stop):
        command = asyncio.ensure_future(asyncio.to_thread(parsed, tmp_path, "stop"))
        await asyncio.wait_for(stop.wait(), 60)
        assert not command.done()
    assert await command == {"stopped": True}
    assert await asyncio.to_thread(parsed, tmp_path, "stop") == {"stopped": False}


def test_times_may_be_relative_or_absolute():
    now = 10**12
    for text, ago_ms in {
        "10 minutes ago": 600_000,
        "An hour ago": 3_600_000,
        "1.5d ago": 129_600_000,
        "now": 0,
    }.items():
        assert parse_time(text, now) == now - ago_ms
    assert parse_time("2001-09-09T01:46:40.001Z") == parse_time(str(now + 1)) == now + 1
    for text in ("", "10 minutes", "2 months ago", "-1 days ago", "9999 weeks ago", "9" * 5000):
        with pytest.raises(UsageError):
            parse_time(text, now)


def test_rows_are_sorted_by_a_column_whose_name_looks_like_an_order(home):
    done(home, "table", "add", "odd", "--key", "id:TEXT", "--column=-x:INTEGER")
    for key, number in (("a", 2), ("b", 1)):
        done(home, "put", "odd", "--", f"id={key}", f"-x:={number}")
    assert first_column(done(home, "rows", "odd", "--order=-x")) == ["b", "a"]
    assert first_column(done(home, "rows", "odd", "--order=-x desc")) == ["a", "b"]


@pytest.mark.parametrize("command", ["revert", "export"])
def test_sql_writes_to_the_file_of_a_stopped_node_are_not_overlooked(home, clock, tmp_path, command):
    with closing(sqlite3.connect(tmp_path / "app.db", isolation_level=None)) as db:
        db.executescript("CREATE TABLE todo (id TEXT PRIMARY KEY, title); INSERT INTO todo VALUES ('a', 'milk')")
        done(home, "adopt", str(tmp_path / "app.db"), "--rows")
        then = str(clock.mark())
        done(home, "put", "t", "id=tick")  # later captures are dated after this write
        db.execute("DELETE FROM todo")
        assert "may be out of date" in done(home, "rows", "todo").err
        if command == "export":
            assert parsed(home, "export", "todo", str(tmp_path / "todo.csv"))["rows"] == 0
        else:
            done(home, "revert", "todo", "--to", then, "--yes")
            assert db.execute("SELECT * FROM todo").fetchall() == [("a", "milk")]
