"""In every small world, the stored verdicts are the reference's, whatever world the rows were in before."""

import random
import sqlite3
from contextlib import closing
from itertools import product
from typing import NamedTuple

import pytest
from support import reference_visibility
from support.reference_visibility import Table
from support.working_copies import adopted, agreed, sync

from meshnode.app_files.adoption.showing import visibility
from meshnode.app_files.adoption.showing.affected_rows import AffectedRows, Change
from meshnode.app_files.adoption.state import base_rows, references
from meshnode.app_files.adoption.state.base_rows import BaseRow, Hidden
from meshnode.store.tables.pending_rows import RowId

pytestmark = pytest.mark.slow


class Worlds(NamedTuple):
    sql: str
    schema: dict
    groups: list
    rows: dict  # the possible versions of each row; None is a deleted one
    profile: str | None = None


def versions(table, *, deletable=True, **choices):
    choices = {name: each if isinstance(each, list) else [each] for name, each in choices.items()}
    found = [dict(zip(choices, values, strict=True), table=table) for values in product(*choices.values())]
    return [*found, None] if deletable else found


TEAMS = Worlds(
    """CREATE TABLE team (id TEXT PRIMARY KEY, lead REFERENCES person);
    CREATE TABLE person (id TEXT PRIMARY KEY, email UNIQUE, team REFERENCES team)""",
    {
        "team": Table(("id",), ("lead",), references=[("lead", "person", "id", False)]),
        "person": Table(("id",), ("email", "team"), [("email",)], [("team", "team", "id", False)]),
    },
    [["team", "person"]],
    {
        "p": versions("person", id="p", email="ann", team=[None, "s", "t"], time=1),
        "q": versions("person", id="q", email=["ann", "bob"], team=[None, "s"], time=2),
        "r": versions("person", id="r", email=["ann", "bob"], team=["s", "t"], time=3),
        "s": versions("team", id="s", lead=[None, "q", "r"], time=4),
        "t": versions("team", id="t", lead=["p", "r"], time=5),
    },
)
FOLDERS = Worlds(
    """CREATE TABLE folder (id TEXT PRIMARY KEY, name, code UNIQUE, up REFERENCES folder ON DELETE SET NULL,
    UNIQUE (up, name), CHECK (up IS NOT NULL OR name = 'x'))""",
    {
        "folder": Table(
            ("id",),
            ("name", "code", "up"),
            [("code",), ("up", "name")],
            [("up", "folder", "id", True)],
            lambda row: row["up"] is not None or row["name"] == "x",
        )
    },
    [["folder"]],
    {
        "a": versions("folder", id="a", name=["x", "y"], code=1, up=[None, "d"], time=1),
        "b": versions("folder", id="b", name="x", code=[1, 2], up=[None, "c"], time=2),
        "c": versions("folder", id="c", name=["x", "y"], code=[None, 2], up=["a", "b"], time=3),
        "d": versions("folder", id="d", name="y", code=[None, 1], up=["a", "b", "c"], time=4),
    },
)
NUMBERED = Worlds(
    """CREATE TABLE tag (id INTEGER PRIMARY KEY, name UNIQUE, color);
    CREATE TABLE pin (tag REFERENCES tag, place TEXT, size CHECK (size > 0), PRIMARY KEY (tag, place))""",
    {
        "tag": Table(("id",), ("name", "color"), [("name",)]),
        "pin": Table(("tag", "place"), ("size",), (), [("tag", "tag", "id", False)], lambda row: row["size"] > 0),
    },
    [["tag"], ["pin"]],
    {
        "a": versions("tag", id=1, token=10, name=["x", "y"], color=0, time=[1, 6]),
        "b": versions("tag", id=1, token=20, name=["x", "y"], color=[0, 1], time=2),
        "c": versions("tag", id=2, token=30, name=["x", "y"], color=0, time=3),
        "m": versions("pin", tag=1, tag_token=[10, 20], place="top", size=[0, 1], time=4),
        "n": versions("pin", tag=2, tag_token=30, place="top", size=[1, 2], time=5),
    },
)
MERGED = Worlds(
    "CREATE TABLE node (id INTEGER PRIMARY KEY, name, code UNIQUE, up REFERENCES node, UNIQUE (up, name))",
    {
        "node": Table(
            ("id",),
            ("name", "code", "up"),
            [("code",), ("up", "name")],
            [("up", "node", "id", False)],
            merges=[("up", "name")],
            is_dense=True,
        )
    },
    [["node"]],
    {
        "a": versions("node", id=1, token=10, name="x", code=[None, 1], up=None, time=1),
        "b": versions("node", id=1, token=20, name=["x", "y"], code=[None, 1], up=None, time=2),
        "c": versions("node", id=2, token=30, name=["x", "y"], code=None, up=1, up_token=10, time=3),
        "d": versions("node", id=2, token=40, name="x", code=[1, 2], up=1, up_token=[10, 20], time=4),
        "e": versions("node", id=3, token=50, name="x", code=[None, 1], up=1, up_token=10, time=5),
    },
    'tables.node = { ids = "dense", unique = [{ columns = ["up", "name"], on_clash = "merge" }] }',
)


def to_base(table, row):
    values = {name: row[name] for name in table.app.names} | ({table.token: row["token"]} if table.token else {})
    for reference in table.app.references:
        if token := row.get(f"{reference.columns[0]}_token"):
            values[reference.cell] = references.encode(reference, values, token)
    return BaseRow(
        values, order=bytes([row["time"]]), hidden=Hidden.INVALID if table.checks.problem(values) else Hidden.NO
    )


def check_with_sqlite(db, tables, bases):
    """The shown rows meet the constraints, and no hidden row could be shown as well."""

    def accepts(names):
        db.execute("BEGIN")
        try:
            for name in names:
                columns, view = tables[name].app.names, bases[name].file_row
                db.execute(f"INSERT INTO {tables[name].app.name} VALUES (:{', :'.join(columns)})", view)
            return not db.execute("PRAGMA foreign_key_check").fetchall()
        except sqlite3.IntegrityError:
            return False
        finally:
            db.execute("ROLLBACK")

    shown = [name for name, base in bases.items() if not base.hidden]
    assert accepts(shown)
    for name, base in bases.items():
        names_token = any(references.decode(each, base.mesh_row) for each in tables[name].app.references)
        if base.hidden and base.hidden is not Hidden.DUPLICATE and not (base.hidden is Hidden.ORPHAN and names_token):
            assert not accepts([*shown, name]), name


def visit(workspace, worlds, sequence):
    """Change the stored rows from each world to the next, and compare. Return the kinds of verdict that were seen."""
    by_name, seen = {table.app.name: table for table in workspace.tables.values()}, set()
    tables = {name: by_name[options[0]["table"]] for name, options in worlds.rows.items()}
    first = {name: to_base(table, worlds.rows[name][0]) for name, table in tables.items()}
    ids = {name: RowId(table.no, table.encode_key(first[name].values)) for name, table in tables.items()}
    before = {}
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        db.executescript(worlds.sql)
        for world in sequence:
            rows = {name: row for name, row in zip(worlds.rows, world, strict=True) if row}
            changed = [name for name in worlds.rows if rows.get(name) != before.get(name)]
            new = {name: to_base(tables[name], rows[name]) for name in changed if name in rows}
            AffectedRows(workspace).update(
                {ids[name]: Change(base_rows.get(workspace.tx, ids[name]), new.get(name)) for name in changed}
            )
            bases, before = {name: base_rows.get(workspace.tx, ids[name]) for name in rows}, rows
            for name, expected in reference_visibility.decide(worlds.schema, worlds.groups, rows).items():
                base = bases[name]
                seen.add(base.hidden)
                assert bool(base.hidden) == bool(expected.hidden), (name, rows)
                if not base.hidden:
                    assert all(base.file_row[column] == expected.view[column] for column in tables[name].app.names), (
                        rows
                    )
            check_with_sqlite(db, tables, bases)
    return seen


@pytest.mark.parametrize("worlds", [TEAMS, FOLDERS, NUMBERED, MERGED], ids=["teams", "folders", "numbered", "merged"])
@pytest.mark.parametrize("shuffled", [False, True])
def test_every_small_world_is_decided_as_by_the_reference(worlds, shuffled, tmp_path):
    (device,) = adopted(tmp_path, worlds.sql, count=1, profile=worlds.profile)
    sequence = list(product(*worlds.rows.values()))
    if shuffled:
        random.Random(1).shuffle(sequence)
    seen = device.copy.session.run(lambda workspace: visit(workspace, worlds, sequence))
    assert seen >= {Hidden.NO, Hidden.UNIQUE, Hidden.DUPLICATE, Hidden.ORPHAN}


def test_rows_that_need_each_other_are_shown_whatever_arrived_first(tmp_path):
    members = a, b, c = adopted(tmp_path, TEAMS.sql, "INSERT INTO team VALUES ('sales', NULL)", count=3)
    a.do("INSERT INTO person VALUES ('a', 'ann', 'sales')")
    b.do("INSERT INTO person VALUES ('b', 'ann', NULL)")
    c.do("INSERT INTO person VALUES ('c', 'ann', 'sales'); UPDATE team SET lead = 'c'")
    a.settle()
    sync(b, c)
    assert agreed(members, "SELECT * FROM team, person") == [("sales", "a", "a", "ann", "sales")]


def test_a_row_does_not_displace_the_circle_that_it_needs(tmp_path):
    members = a, b = adopted(tmp_path, TEAMS.sql, "INSERT INTO team VALUES ('sales', NULL)")
    a.do("INSERT INTO person VALUES ('a', 'ann', 'sales')")
    b.do("INSERT INTO team VALUES ('new', NULL); INSERT INTO person VALUES ('b', 'ann', 'new')")
    b.do("UPDATE team SET lead = 'b'")
    assert agreed(members, "SELECT id FROM person UNION ALL SELECT id FROM team") == [("b",), ("new",), ("sales",)]


def test_keys_that_refer_to_each_other_do_not_swap_for_ever(tmp_path):
    later = "DEFERRABLE INITIALLY DEFERRED"
    schema = f"""CREATE TABLE x (id TEXT PRIMARY KEY REFERENCES y {later}, name UNIQUE);
    CREATE TABLE y (id TEXT PRIMARY KEY REFERENCES x {later}, name UNIQUE)"""
    members = a, b = adopted(tmp_path, schema)
    a.do("BEGIN; INSERT INTO x VALUES ('a', 'same'); INSERT INTO y VALUES ('a', 'first'); COMMIT")
    b.do("BEGIN; INSERT INTO x VALUES ('b', 'same'); INSERT INTO y VALUES ('b', 'same'); COMMIT")
    a.do("UPDATE y SET name = 'same'")
    assert agreed(members, "SELECT id FROM x UNION ALL SELECT id FROM y") == []
    assert len(a.conflicts()) == len(b.conflicts()) == 4


LIST = "CREATE TABLE t (id TEXT PRIMARY KEY, name UNIQUE, link REFERENCES t ON DELETE CASCADE)"


def chain(prefix, length, end="NULL"):
    keys = [*(f"'{prefix}{n:04}'" for n in range(length)), end]
    return "INSERT INTO t VALUES " + ", ".join(f"({keys[n]}, {n}, {keys[n + 1]})" for n in range(length))


@pytest.mark.parametrize("change", ["arrives", "loses its end", "meets its twin"])
def test_a_long_chain_takes_a_few_steps_for_each_row(change, tmp_path, monkeypatch):
    length, steps, follow = 300, [], visibility._follow
    members = a, b = adopted(tmp_path, LIST, "INSERT INTO t VALUES ('end', 'end', NULL)")
    monkeypatch.setattr(visibility, "_follow", lambda row: steps.append(row) or follow(row))
    a.do(chain("a", length, "'end'" if change == "loses its end" else "NULL"))
    b.do({"loses its end": "DELETE FROM t", "meets its twin": chain("b", length)}.get(change, ""))
    assert agreed(members, "SELECT count(*) FROM t") == [(0 if change == "loses its end" else length + 1,)]
    assert len(steps) < 30 * length
