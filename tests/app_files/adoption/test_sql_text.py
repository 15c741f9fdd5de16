"""What `sql_text` reads from a statement agrees with SQLite, whatever the names in it are."""

import sqlite3
from contextlib import closing, suppress

import pytest
from support.seeded import GENERATOR
from support.working_copies import adopted, agreed

from meshnode.app_files.sqlite import schema, sql_text
from meshnode.model import sql_tokens
from meshnode.model.collations import fold_case
from meshnode.model.profiles import Profile
from meshnode.store.tables.definition import quote

KEYWORDS = """
abort action add after all alter always analyze and as asc attach autoincrement before begin between by cascade case
cast check collate column commit conflict constraint create cross current current_date current_time current_timestamp
database default deferrable deferred delete desc detach distinct do drop each else end escape except exclude exclusive
exists explain fail filter first following for foreign from full generated glob group groups having if ignore immediate
in index indexed initially inner insert instead intersect into is isnull join key last left like limit match
materialized natural no not nothing notnull null nulls of offset on or order others outer over partition plan pragma
preceding primary query raise range recursive references regexp reindex release rename replace restrict returning right
rollback row rows savepoint select set table temp temporary then ties to transaction trigger unbounded union unique
update using vacuum values view virtual when where window with without
""".split()  # noqa: SIM905
# Python would split the first at its no-break space, and upper-case the next two to keywords.
ODD_NAMES = ["\xa0desc", "pr\u0131mary", "de\u017fc", "a$b", "a b", "a;b", "a(b", "a)b", "a,b", "a'b", 'a"b', "a--b"]
GAPS = [" ", " ", "\n", "\t", " /* ) DESC; ' */ ", " -- BEGIN (\n"]
WRITES = (sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE, sqlite3.SQLITE_DELETE)


def connect():
    return closing(sqlite3.connect(":memory:", isolation_level=None))


def create(db, template, spell, *names):
    """Run a statement with these names, unquoted where SQLite allows that. Return its SQL as stored."""
    with suppress(sqlite3.OperationalError):
        return _create(db, template.format(*map(spell, names)))
    return _create(db, template.format(*map(quote, names)))


def _create(db, sql):
    db.execute(sql)
    return db.execute("SELECT sql FROM sqlite_master WHERE sql NOT NULL ORDER BY rowid DESC").fetchone()[0]


def check_index(spell, name, terms, where):
    """SQLite must use the index to sort by the expressions, under the condition."""
    with connect() as db:
        db.execute(f"CREATE TABLE t (x, {quote(name)})")
        sql = create(db, f"CREATE UNIQUE INDEX i ON t ({terms}){where}", spell, name)
        found, condition = sql_text.index_parts(sql)
        orders = ["DESC" * desc for (desc,) in db.execute("SELECT desc FROM pragma_index_xinfo('i') WHERE key")]
        order = ", ".join(f"({term}) {way}" for term, way in zip(found, orders, strict=True))
        plan = db.execute(f"EXPLAIN QUERY PLAN SELECT 1 FROM t INDEXED BY i WHERE ({condition or 1}) ORDER BY {order}")
        assert "TEMP B-TREE" not in str(plan.fetchall()), sql
        assert (condition is not None) == bool(where), sql
        assert [each.name for each in schema.describe(db, ["t"], Profile())[0]] in ([], ["t"])


def check_trigger(spell, name, header, steps):
    """SQLite's authorizer must report the same writes, and accept the statement that the parts make."""
    with connect() as db:
        db.executescript(f"CREATE TABLE t (x, {quote(name)}); CREATE TABLE {quote(name)} (x UNIQUE, {quote(name)})")
        sql = create(db, f"CREATE TRIGGER {{0}} {header} BEGIN {'; '.join(steps)}; END", spell, name)
        trigger = sql_text.split_trigger(sql)
        assert (trigger.table, trigger.is_after, len(trigger.steps)) == ("t", "AFTER" in header, len(steps)), sql
        assert sql_text.raises(sql) == ({"IGNORE"} if "RAISE(" in str(steps) else set()), sql
        db.execute(f"DROP TRIGGER {quote(name)}")
        db.execute(f"CREATE TRIGGER {trigger.header} {'; '.join(step for _, step in trigger.steps)}; END")
        written = set()

        def note(action, table, _column, _database, source):
            if action in WRITES and source:
                written.add(fold_case(table))
            return sqlite3.SQLITE_OK

        db.set_authorizer(note)
        db.execute(f"EXPLAIN UPDATE t SET x = 1, {quote(name)} = 1")
        assert {table for table, _ in trigger.steps} - {None} == written, sql


def check_assignment(spell, name):
    with connect() as db:
        db.executescript(f"CREATE TABLE t (x, {quote(name)}); INSERT INTO t VALUES (1, 1); CREATE TABLE u (y)")
        update = "UPDATE t SET x = 5, {0} = t.{0} + 1 WHERE t.{0}"
        ((_, step),) = sql_text.split_trigger(
            create(db, f"CREATE TRIGGER g INSERT ON u BEGIN {update}; END", spell, name)
        ).steps
        db.execute(sql_text.only_assigning(step, [fold_case(name)]))
        assert db.execute("SELECT * FROM t").fetchall() == [(1, 2)], step


def check_table(spell, name, columns):
    """With AUTOINCREMENT added and ON CONFLICT removed, it must have a sequence and refuse a duplicate."""
    with connect() as db:
        sql = sql_text.without_on_conflict(create(db, f"CREATE TABLE t ({columns})", spell, name))
        assert not sql_tokens.has_keyword(sql, "AUTOINCREMENT"), sql
        assert any(fold_case(name) in each for each in sql_text.expression_names(sql, "CHECK")), sql
        at = sql_text.autoincrement_offset(sql)
        db.executescript(f"DROP TABLE t; {sql[:at]} AUTOINCREMENT{sql[at:]}")
        insert = f"INSERT INTO t (x, {quote(name)}) VALUES (7, 7)"
        db.execute(insert)
        assert db.execute("SELECT * FROM sqlite_sequence").fetchall() == [("t", 7)], sql
        with pytest.raises(sqlite3.IntegrityError):
            db.execute(insert)


TERMS = ["{0}", "{0} DESC", "{0} ASC", "x + {0}", "x || {0} DESC", "x - {0} ASC", "coalesce(x, {0}, ',')", "x * x"]
CONDITIONS = ["", " WHERE {0} > 0", " WHERE x > {0}"]
HEADERS = [
    "UPDATE ON t",
    "AFTER UPDATE OF {0} ON main.t FOR EACH ROW WHEN new.{0}",
    "BEFORE UPDATE OF x, {0} ON t WHEN (SELECT t.{0} replace FROM t)",
]
STEPS = [
    "INSERT INTO {0} ({0}) VALUES (new.{0})",
    "REPLACE INTO {0} ({0}, x) SELECT 1, ';'",
    "INSERT INTO {0} (x) VALUES (1) ON CONFLICT (x) DO UPDATE SET {0} = 2",
    "UPDATE {0} SET {0} = CASE WHEN x THEN old.{0} END",
    "UPDATE OR IGNORE {0} SET x = 1",
    "DELETE FROM {0} WHERE x",
    "SELECT RAISE(IGNORE) FROM {0}",
]
TABLES = [
    "{0} INTEGER PRIMARY KEY ON CONFLICT IGNORE CHECK (t.{0} > 0), x",
    "{0} INTEGER CHECK (t.{0}), x INTEGER CONSTRAINT {0} PRIMARY KEY ASC ON CONFLICT REPLACE",
    "x UNIQUE ON CONFLICT IGNORE, {0} INTEGER, PRIMARY KEY ({0} DESC) ON CONFLICT IGNORE, CHECK (x = t.{0})",
]


@pytest.mark.slow
def test_every_keyword_as_a_name():
    for name in KEYWORDS:
        # In an expression, these are values unless they are quoted.
        is_value = name in ("null", "current_date", "current_time", "current_timestamp")
        check_index(quote if is_value else str, name, ", ".join(TERMS[2:6]) + ", {0}", CONDITIONS[2])
        for header in HEADERS:
            check_trigger(str, name, header, STEPS)
        check_assignment(str, name)
        for columns in TABLES:
            check_table(str, name, columns)


@pytest.mark.slow
def test_random_statements():
    random = GENERATOR

    def spaced(template):
        return "".join(random.choice(GAPS) if each == " " else each for each in template)

    def spell(name):
        bare = [name.upper() if name.isascii() else name] * 3 if name.isidentifier() or not name.isascii() else []
        return random.choice([quote(name), f"[{name}]", f"`{name}`", *bare])

    names = [each for each in KEYWORDS if each != "null" and not each.startswith("current_")]
    for _ in range(300):
        name = random.choice(random.choice([names, ODD_NAMES, ["asc", "desc", "begin", "end", "raise"]]))
        terms = ", ".join(random.sample(TERMS[2:], random.randint(1, 3)))
        check_index(spell, name, spaced(terms), spaced(random.choice(CONDITIONS)))
        steps = random.sample(STEPS, random.randint(1, 3))
        check_trigger(spell, name, spaced(random.choice(HEADERS)), [*map(spaced, steps)])
        check_assignment(spell, name)
        check_table(spell, name, spaced(random.choice(TABLES)))


def test_a_table_named_raise_raises_nothing():
    assert sql_text.raises("INSERT INTO raise (ignore) VALUES (RAISE(FAIL, 'no'))") == {"FAIL"}


@pytest.mark.parametrize("index", ["INDEX i ON photo (desc)", "UNIQUE INDEX i ON photo (asc || desc, asc DESC)"])
def test_rows_sync_with_an_index_on_a_column_named_desc(index, tmp_path):
    script = f"CREATE TABLE photo (id TEXT PRIMARY KEY, asc, desc); CREATE {index}"
    pair = adopted(tmp_path, script, "INSERT INTO photo VALUES ('p', 1, 'beach')")
    assert agreed(pair, "SELECT * FROM photo") == [("p", 1, "beach")]


@pytest.mark.slow
def test_rows_sync_with_every_keyword_as_an_indexed_column(tmp_path):
    with connect() as db:
        db.execute(f"CREATE TABLE t (id INTEGER PRIMARY KEY, {', '.join(map(quote, KEYWORDS))})")
        for at, name in enumerate(each for each in KEYWORDS if not each.startswith("current_")):
            create(db, f"CREATE UNIQUE INDEX i{at} ON t (id + {{0}}) WHERE {{0}}", str, name)
        script = ";".join(sql for (sql,) in db.execute("SELECT sql FROM sqlite_master"))
    pair = adopted(tmp_path, script, "INSERT INTO t (id, desc, asc) VALUES (1, 2, 3)")
    assert agreed(pair, "SELECT desc, asc FROM t") == [(2, 3)]
