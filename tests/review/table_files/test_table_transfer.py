"""Exporting and importing tables through the CLI, the Python API and the control API."""

import csv
import json
from contextlib import aclosing, closing

import pytest
from support.attached import attached, serving_node
from support.nodes import free_port
from support.verbs import call, done

from meshnode import BlockingNode, FileFormatError, ImportOptions, RowChange, UsageError, open_database
from meshnode.api.views.common import ColumnView
from meshnode.review.table_files import checked_file, export_service, writers
from meshnode.testing import LocalMesh

COLUMNS = {"t": "TEXT", "n": "INTEGER", "x": "REAL", "b": "BLOB", "d": "DECIMAL", "=any": ""}
TEXTS = ["", " ", "=1+1", "'=1", "''@a", "'", "\t+1", " -1", 'a,"b";\tc', "a\r\nb\rc\n", "\\N", "007", "x'00'", "é\0"]
ROWS = [
    *({"id": text, "t": text, "=any": text, "b": text} for text in TEXTS),
    {"id": "null"},
    {"id": "id", "n": 2**63 - 1, "x": 0.1 + 0.2, "b": b"", "d": "1,5", "=any": 5},
    {"id": "low", "n": -(2**63), "x": -1.234, "b": b"\x00\x1e\x10", "d": 1.25, "=any": 1e16, "t": b"\xff"},
    {"id": "z" * 20, "x": 5e-324, "d": "", "=any": b"a"},
]


@pytest.fixture
async def node(tmp_path):
    async with serving_node(tmp_path / "home") as node:
        await node.add_table("notes", {"id": "TEXT"}, {"title": "TEXT"})
        yield node


@pytest.fixture
def home(tmp_path):
    done(tmp_path / "home", "init")
    return tmp_path / "home"


async def result(steps):
    *_, last = [step async for step in steps]
    assert last.done
    return last


def written(tmp_path, text):
    (tmp_path / "in.csv").write_text(text)
    return tmp_path / "in.csv"


def exported(home, table):
    done(home, "export", table, str(home.parent / "out.csv"))
    return (home.parent / "out.csv").read_text("utf-8-sig")


def listed(home, table):
    return done(home, "rows", table, "--output", "json").json


async def test_every_format_round_trips_and_no_cell_is_a_formula(node, tmp_path):
    await node.add_table("source", {"id": "TEXT"}, COLUMNS)
    rows = [RowChange(key={"id": row["id"]}, columns={name: row.get(name) for name in COLUMNS}) for row in ROWS]
    await node.import_rows("source", rows)
    for kind in ("csv", "tsv", "json", "jsonl"):
        file = tmp_path / f"out.{kind}"
        assert (await result(node.export_table("source", file))).rows == len(ROWS)
        await node.add_table(kind, {"id": "TEXT"}, COLUMNS)
        imported = await result(node.import_table(kind, file))
        assert (imported.rows, imported.problems, imported.warnings) == (len(ROWS), [], [])
        assert repr(await node.rows(kind)) == repr(await node.rows("source")), kind
    with (tmp_path / "out.csv").open(encoding="utf-8-sig", newline="") as file:
        cells = [cell for row in csv.reader(file) for cell in row]
    assert [cell for cell in cells if cell.lstrip().startswith(tuple("=+-@"))] == [str(-(2**63)), "-1.234"]


async def test_csv_lists_live_rows_in_order_across_pages(node):
    await node.add_table("mixed", {"a": "", "column1": "INTEGER"}, {"x": "REAL", "y": "TEXT"})
    keys = [{"a": a, "column1": number} for number in range(-50, 50) for a in (1, "1", b"1")]
    await node.import_rows("mixed", [RowChange(key=key, columns={"x": at, "y": "y"}) for at, key in enumerate(keys)])
    for key in keys[:2]:
        await node.remove("mixed", key)
    await node.put("mixed", keys[0], {"x": "1e999"})
    text = "".join([chunk.text async for chunk in node.export_text("mixed")])
    rows = await node.rows("mixed", limit=1000)
    assert len(rows) == 299
    expected = [[str(row.columns["x"]), row.columns["y"] or ""] for row in rows]
    assert ["Infinity", ""] in expected
    assert [[x.lstrip("'"), y] for _, _, x, y in csv.reader(text.splitlines()[1:])] == expected


async def test_a_key_that_looks_like_a_totals_row_round_trips(node, tmp_path):
    for key in ("a", "Total"):
        await node.put("notes", {"id": key}, {"title": "5"})
    await result(node.export_table("notes", tmp_path / "out.csv"))
    await result(node.import_table("copy", tmp_path / "out.csv", ImportOptions(create=True, key=["id"])))
    assert [row.key["id"] for row in await node.rows("copy")] == ["a", "Total"]


async def test_export_reads_one_snapshot_and_leaves_no_partial_file(node, tmp_path, monkeypatch):
    monkeypatch.setattr(export_service, "CHUNK_CHARACTERS", 1)
    for key in "ab":
        await node.put("notes", {"id": key}, {"title": "old"})
    text = ""
    async for chunk in node.export_text("notes", format="json"):
        text += chunk.text
        await node.put("notes", {"id": "b"}, {"title": "new"})
    assert [row["title"] for row in json.loads(text)] == ["old", "old"]
    steps = node._services.table_export.export_table("notes", tmp_path / "out.csv")
    async with aclosing(steps):
        assert not (await anext(steps)).done
    assert [path.name for path in tmp_path.iterdir()] == ["home"]


async def test_export_does_not_overwrite_files(node, tmp_path):
    file = written(tmp_path, "mine")
    with pytest.raises(UsageError, match="--force"):
        await result(node.export_table("notes", file))
    with pytest.raises(UsageError, match="own files"):
        await result(node.export_table("notes", node.home.database_path, format="csv", force=True))
    assert file.read_text() == "mine"


async def test_an_ambiguous_file_writes_nothing(node, tmp_path):
    with pytest.raises(FileFormatError, match=r"in\.csv:3: .*--footer"):
        await result(node.import_table("notes", written(tmp_path, "id,title\na,1\nTotal,1\n")))
    assert await node.rows("notes") == []


async def test_a_late_duplicate_creates_no_table(node, tmp_path):
    file = written(tmp_path, "id,n\n" + "".join(f"{number % 1200},1\n" for number in range(1201)))
    with pytest.raises(FileFormatError, match=r"in\.csv:1202: duplicate key"):
        await result(node.import_table("new", file, ImportOptions(create=True, key=["id"])))
    assert [table.table for table in await node.tables()] == ["notes"]


def test_an_export_that_a_spreadsheet_saved_again_needs_a_choice(home, tmp_path):
    done(home, "table", "add", "t", "--key", "id:TEXT", "--column", "v:TEXT")
    done(home, "put", "t", "id=ann", "v=+49 170")
    file = str(written(tmp_path, exported(home, "t").replace('"', "")))
    refused = call(home, "import", "t", file)
    assert (refused.code, "--unescape" in refused.err, listed(home, "t")[0]["v"]) == (1, True, "+49 170")
    for flag, value in (("--keep-apostrophes", "'+49 170"), ("--unescape", "+49 170")):
        done(home, "import", "t", file, flag)
        assert listed(home, "t")[0]["v"] == value


def test_a_table_without_a_key_column_gains_rows_and_its_export_updates_them(home, tmp_path):
    file = str(written(tmp_path, "id,item\n1,tea\n1,tea\n2,jam\n"))
    for _ in range(2):
        done(home, "import", "log", file, "--create")
    before = listed(home, "log")
    assert [row["item"] for row in before] == ["tea", "tea", "jam"] * 2
    edited = exported(home, "log").replace("jam", "rice") + ',3,"salt"\n'
    done(home, "import", "log", str(written(tmp_path, edited)))
    after = listed(home, "log")
    assert [row["item"] for row in after] == ["tea", "tea", "rice"] * 2 + ["salt"]
    assert [row["row_uuid"] for row in after[:6]] == [row["row_uuid"] for row in before]


@pytest.mark.slow
async def test_imports_without_a_key_column_on_two_devices_keep_every_row(tmp_path):
    async with LocalMesh("desk", "lap") as mesh:
        await mesh.partition()
        for node, item in zip(mesh, ("jam", "rice"), strict=True):
            file = written(tmp_path, f"item,n\ntea,1\n{item},2\n")
            await result(node.import_table("log", file, ImportOptions(create=True)))
        await mesh.heal()
        await mesh.wait_synced()
        for node in mesh:
            assert sorted(row.columns["item"] for row in await node.rows("log")) == ["jam", "rice", "tea", "tea"]


async def test_an_attached_app_imports_and_exports_its_own_schema(node, tmp_path):
    async with attached(tmp_path, tmp_path / "home") as app:
        options = ImportOptions(create=True, key=("id",), rename={"count": "n"})
        await result(app.import_table("items", written(tmp_path, "id,count\na,1\n"), options))
        assert await app.query("SELECT * FROM items") == [{"id": "a", "n": 1}]
        await result(app.export_table("items", tmp_path / "out.jsonl"))
    assert (tmp_path / "out.jsonl").read_text() == '{"id":"a","n":1}\n'
    assert len(await node.rows("notes.items")) == 1


def test_blocking_import_cannot_bypass_a_transaction(tmp_path):
    file, options = written(tmp_path, "id\na\n"), ImportOptions(create=True, key=["id"])
    with BlockingNode.open(tmp_path / "n", listen="127.0.0.1", port=free_port(), mdns_enabled=False) as node:
        with node.transaction(), pytest.raises(UsageError, match="transaction"):
            node.import_table("notes", file, options)
        assert list(node.import_table("notes", file, options))[-1].rows == 1


def test_create_infers_types_and_dry_run_changes_nothing(home, tmp_path):
    file = written(tmp_path, "ID,zip,price,ok,big\n1,01234,1,TRUE,99999999999999999999\n2,55555,2.5,FALSE,\n")
    command = ("import", "stock", str(file), "--create", "--key", "id", "--output", "json")
    types = {"id": "INTEGER", "zip": "TEXT", "price": "REAL", "ok": "INTEGER", "big": "TEXT"}
    assert done(home, *command, "--dry-run").json == {"rows": 2, "refused": 0, "created": types, "dry_run": True}
    assert done(home, "table", "list", "--output", "json").json == []
    assert done(home, *command).json["created"] == types
    assert listed(home, "stock")[0] == {"id": 1, "zip": "01234", "price": 1.0, "ok": 1, "big": "9" * 20}
    (tmp_path / "rows.json").write_text(done(home, "rows", "stock", "--output", "json").out)
    done(home, "import", "copy", str(tmp_path / "rows.json"), "--create", "--key", "id")
    assert listed(home, "copy") == listed(home, "stock")


def test_atomic_and_dry_run_apply_the_tables_constraints(home, tmp_path, monkeypatch):
    monkeypatch.setattr(checked_file, "ROWS_PER_IMPORT", 2)
    with closing(open_database(home)) as database, database:
        database.execute("CREATE TABLE t (id TEXT PRIMARY KEY, n INTEGER CHECK (n < 9), d TEXT NOT NULL DEFAULT 'new')")
    done(home, "table", "add", "t")
    for last, flag, rows in (("9", "--atomic", 0), ("x", "--atomic", 0), ("9", "--dry-run", 3)):
        file = written(tmp_path, f"id,n\na,1\nb,2\nc,3\nd,{last}\n")
        refused = call(home, "import", "t", str(file), flag, "--output", "json")
        assert (refused.code, refused.json["rows"], refused.json["refused"]) == (1, rows, 1)
        assert refused.err.startswith(f"meshnode: {file}:5: ")
        assert listed(home, "t") == []
    done(home, "import", "t", str(written(tmp_path, "id,n\na,1\nb,2\nc,3\n")), "--atomic")
    done(home, "check")
    done(home, "export", "t", str(tmp_path / "out.csv"))
    assert (tmp_path / "out.csv").read_text("utf-8-sig").splitlines()[1:] == [
        '"a",1,"new"',
        '"b",2,"new"',
        '"c",3,"new"',
    ]


@pytest.mark.parametrize("is_key", [False, True])
@pytest.mark.parametrize("declared", ["TEXT", "", "INTEGER", "NUMERIC"])
def test_a_column_is_formatted_like_its_single_cells(declared, is_key):
    column = ColumnView(name="id", type=declared)
    texts = ["", " ", "'", "id", "'id", "Total", " sum:", "=1", " +1", "'-1", "＝1", 'a"b', "7", "é"]
    for odd in (*texts, None, b"", 1, 0.5, float("inf")):
        for values in (("plain", odd), (2, odd)):
            assert list(writers._column(values, column, is_key)) == [writers._cell(v, column, is_key) for v in values]
