"""`forget` erases a row's words from an application's full-text indexes, and names what may still hold them."""

import re
import sqlite3
from contextlib import closing

import pytest
from support.attached import Item, attached, serving_node, shows
from support.nodes import loopback
from support.verbs import call, done

from meshnode import Node

pytestmark = pytest.mark.slow

NOTES = "CREATE TABLE notes (id TEXT PRIMARY KEY, body TEXT)"
ADD = "INSERT INTO {0} (rowid, body) VALUES (new.rowid, new.body)"
DELETE = "DELETE FROM {0} WHERE rowid = old.rowid"
SUBTRACT = "INSERT INTO {0} ({0}, rowid, body) VALUES ('delete', old.rowid, old.body)"
INDEXES = {
    "external": ("fts5(body, content=notes)", SUBTRACT),
    "contentless": ("fts5(body, content='', prefix='2 12', columnsize=0)", SUBTRACT),
    "ordinary": ("fts5(body, tokenize=porter)", DELETE),
    "three": ("fts3(body)", DELETE),
    "four": ('fts4(body, content="notes")', DELETE),
}
ROWS = "INSERT INTO notes VALUES ('secret', 'Login zebra7lantern'), ('kept', 'Buy milk')"


def index(name, module, remove, when="1"):
    return f"""CREATE VIRTUAL TABLE {name} USING {module};
        CREATE TRIGGER {name}_add AFTER INSERT ON notes WHEN {when} BEGIN {ADD.format(name)}; END;
        CREATE TRIGGER {name}_remove BEFORE DELETE ON notes BEGIN {remove.format(name)}; END;"""


ALL = "".join(index(name, *each) for name, each in INDEXES.items())


def has_secret(path):
    return any(b"7lantern" in each.read_bytes() for each in path.parent.glob(f"{path.name}*"))


def assert_usable(db, names=INDEXES):
    for name in names:
        db.execute(f"INSERT INTO {name} ({name}) VALUES ('integrity-check')")
        assert len(db.execute(f"SELECT rowid FROM {name} WHERE {name} MATCH 'milk OR spare'").fetchall()) == 1
        if "fts5" in INDEXES[name][0]:  # the format that every SQLite reads
            assert db.execute(f"SELECT * FROM {name}_config").fetchall() == [("version", 4)]
    assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]


@pytest.fixture
def app(tmp_path):
    """Yield an application's connection, which keeps the WAL in place."""
    with closing(sqlite3.connect(tmp_path / "app.db", isolation_level=None)) as db:
        db.executescript(f"PRAGMA journal_mode = WAL; PRAGMA secure_delete = OFF; {NOTES}")
        yield db


async def forget(folder):
    async with Node(folder / "home", config=loopback()) as node:
        await node.adopt_file(folder / "app.db", whole=False)
        assert has_secret(folder / "app.db")
        return await node.forget("notes", {"id": "secret"})


async def test_every_kind_of_index_is_cleaned(app, tmp_path):
    app.executescript(ALL + ROWS)
    report = await forget(tmp_path)
    assert not has_secret(tmp_path / "app.db")
    assert report.remnants == {}
    assert_usable(app)


BY_HAND = [
    "fts3(body)",
    "fts4(id, body)",
    "fts4(body, content=notes)",
    "fts4(body, content='')",
    "fts4(id, body, content='', order=desc, prefix='2,12', tokenize=porter)",
    "fts5(id UNINDEXED, body, tokenize=trigram)",
    "fts5(body, content=notes)",
    "fts5(body, content='', tokenize=porter)",
    "fts5(body, content='', detail=none)",
    "fts5(body, content='', contentless_delete=1)",
]


@pytest.mark.parametrize("module", BY_HAND)
async def test_an_index_without_triggers_is_cleaned(app, tmp_path, module):
    if "contentless_delete" in module and sqlite3.sqlite_version_info < (3, 43):
        pytest.skip("this SQLite lacks the option")
    app.executescript(
        f"""{ROWS}; CREATE VIRTUAL TABLE found USING {module};
        INSERT INTO found (rowid, body) SELECT rowid, body FROM notes;
        INSERT INTO notes VALUES ('draft', 'More milk')"""
    )
    await forget(tmp_path)
    assert [each.name for each in tmp_path.rglob("app*.db") if has_secret(each)] == []
    assert app.execute("SELECT rowid FROM found WHERE found MATCH 'milk'").fetchall() == [(2,)]
    assert app.execute("SELECT rowid FROM found WHERE found MATCH 'login'").fetchall() == []


@pytest.mark.parametrize("module", [each for each in BY_HAND if "trigram" not in each])
async def test_transformed_text_is_erased(app, tmp_path, module):
    others = [(f"other{each}", f"<p>Filler number{each} about the account</p>") for each in range(400)]
    app.execute("INSERT INTO notes VALUES ('secret', '<p>Login to the <b>account</b> with Zebra7lantern</p>')")
    app.executemany("INSERT INTO notes VALUES (?, ?)", others)
    app.execute(f"CREATE VIRTUAL TABLE found USING {module}")
    for rowid, body in app.execute("SELECT rowid, body FROM notes").fetchall():
        app.execute("INSERT INTO found (rowid, body) VALUES (?, ?)", (rowid, re.sub("<.*?>", "", body)))
    await forget(tmp_path)
    assert [each.name for each in tmp_path.rglob("app*.db") if has_secret(each)] == []
    found = app.execute("SELECT rowid FROM found WHERE found MATCH 'account' ORDER BY 1").fetchall()
    assert found == [(each,) for each in range(2, 402)]
    assert app.execute("SELECT name FROM sqlite_master WHERE name = ''").fetchall() == []


@pytest.mark.parametrize("module", ["fts4(body, content='')", "fts5(body, content='')", "fts5(body)"])
@pytest.mark.parametrize(
    ("rowid", "text"),
    [(1, "bank"), (1, "Buy fresh milk"), (1, "Buy fresh milk near the bank today"), (7, "Buy milk near the bank")],
    ids=["a tag", "another row", "another word", "another rowid"],
)
async def test_a_similar_document_stays(app, tmp_path, module, rowid, text):
    app.execute("INSERT INTO notes VALUES ('secret', 'Buy fresh milk near the bank zebra7lantern')")
    app.execute("INSERT INTO notes VALUES ('kept', 'Buy fresh milk')")
    app.execute(f"CREATE VIRTUAL TABLE found USING {module}")
    app.execute("INSERT INTO found (rowid, body) VALUES (?, ?)", (rowid, text))
    report = await forget(tmp_path)
    assert app.execute("SELECT rowid FROM found WHERE found MATCH ?", (text,)).fetchall() == [(rowid,)]
    assert report.remnants[str(tmp_path / "app.db")] == ["found"]


async def test_setup_supplies_the_code_for_a_file_and_its_copy(tmp_path):
    def setup(connection):
        connection.create_function("backwards", 1, lambda text: text[::-1], deterministic=True)

    path = tmp_path / "app.db"
    schema = index("found", *INDEXES["contentless"]).replace("new.body", "backwards(new.body)")
    with closing(sqlite3.connect(path)) as db:
        setup(db)
        db.executescript(f"{NOTES}; {schema.replace('old.body', 'backwards(old.body)')} {ROWS}")
    async with Node(tmp_path / "home", config=loopback()) as node:
        await node.database(path, setup=setup)
        report = await node.forget("notes", {"id": "secret"})
    files = list(tmp_path.rglob("app*.db"))
    assert (len(files), report.copies, report.remnants) == (2, [], {})
    assert [each.name for each in files if has_secret(each) or b"7arbez" in each.read_bytes()] == []


async def test_a_document_with_other_data_stays(app, tmp_path):
    app.executescript(
        f"""{ROWS}; CREATE VIRTUAL TABLE mail USING fts5(subject, body);
        INSERT INTO mail VALUES ('Login zebra7lantern', 'Stored nowhere else')"""
    )
    report = await forget(tmp_path)
    assert app.execute("SELECT body FROM mail").fetchall() == [("Stored nowhere else",)]
    assert report.remnants[str(tmp_path / "app.db")] == ["mail"]


async def test_an_index_that_has_shrunk_is_cleaned(app, tmp_path):
    """FTS5's own 'optimize' keeps deleted words once the index has empty levels."""
    app.executescript(index("contentless", *INDEXES["contentless"]))
    optimize = "INSERT INTO contentless (contentless) VALUES ('optimize')"
    app.execute("INSERT INTO notes VALUES ('large', ?)", (" ".join(f"w{each}" for each in range(3000)),))
    app.executescript(f"{ROWS}; {optimize}; DELETE FROM notes WHERE id = 'large'; {optimize}")
    await forget(tmp_path)
    assert not has_secret(tmp_path / "app.db")
    assert_usable(app, ["contentless"])


async def test_an_index_of_some_rows_gains_no_others(app, tmp_path):
    app.executescript(index("external", *INDEXES["external"], when="new.id <> 'draft'") + ROWS)
    app.execute("INSERT INTO notes VALUES ('draft', 'More milk')")
    await forget(tmp_path)
    assert not has_secret(tmp_path / "app.db")
    assert_usable(app, ["external"])


async def test_the_index_of_a_local_table_without_a_key_stays_valid(app, tmp_path):
    app.executescript(
        f"""{ROWS}; CREATE TABLE log (body); INSERT INTO log (rowid, body) VALUES (5, 'milk');
        CREATE VIRTUAL TABLE found USING fts5(body, content=log); INSERT INTO found (found) VALUES ('rebuild')"""
    )
    await forget(tmp_path)
    assert app.execute("SELECT body FROM found WHERE found MATCH 'milk'").fetchall() == [("milk",)]
    assert app.execute("SELECT name FROM sqlite_master WHERE tbl_name = 'log'").fetchall() == [("log",)]


def test_what_may_still_hold_the_row_is_named(app, tmp_path):
    app.executescript(
        f"""{ALL} {index("tokenized", "fts5(body, tokenize=porter)", DELETE)}
        {index("undeleted", "fts5(body, content=notes)", "SELECT 1")}
        CREATE VIRTUAL TABLE by_hand USING fts5(body); CREATE VIRTUAL TABLE words USING fts5vocab(external, row);
        CREATE VIRTUAL TABLE box USING rtree(id, low, high);
        CREATE TABLE audit (body); CREATE TABLE archive (body); CREATE TABLE cache (id); CREATE TABLE unrelated (body);
        CREATE TRIGGER audited AFTER INSERT ON notes BEGIN INSERT INTO audit VALUES (new.body); DELETE FROM cache; END;
        CREATE TRIGGER archived AFTER INSERT ON audit BEGIN INSERT INTO archive VALUES (new.body); END;
        CREATE TABLE titles (body);
        CREATE TRIGGER copied AFTER INSERT ON unrelated BEGIN INSERT INTO titles SELECT body FROM notes; END;
        {ROWS}"""
    )
    home, path = tmp_path / "home", tmp_path / "app.db"
    done(home, "init")
    done(home, "adopt", str(path), "--rows")
    expected = ["archive", "audit", "box", "by_hand", "titles"]
    assert done(home, "forget", "notes", "id=kept", "--output", "json").json["remnants"][str(path)] == expected
    app.executescript(
        """PRAGMA writable_schema = ON;
        UPDATE sqlite_master SET sql = replace(sql, 'porter', 'own') WHERE name = 'tokenized'"""
    )
    refused = call(home, "forget", "notes", "id=secret")
    assert (refused.code, "not yet erased" in refused.err, "no such tokenizer: own" in refused.err) == (1, True, True)


@pytest.mark.parametrize(
    ("module", "remove"),
    [
        ("fts3(body, tokenize porter)", DELETE),
        ("fts4(body, content=notes, tokenize=porter, prefix='2,12', order=desc)", DELETE),
        ("fts5(body, tokenize=porter, prefix=2, prefix=12)", DELETE),
        ("fts5(body, content=notes, content_rowid=rowid, tokenize=porter, detail=none)", SUBTRACT),
        ("fts5(body, content='', contentless_delete=1, tokenize=porter)", DELETE),
    ],
)
async def test_deleted_words_are_erased_without_the_application_s_tokenizer(app, tmp_path, module, remove):
    def rename_tokenizer(old, new):
        app.execute("PRAGMA writable_schema = ON")
        app.execute("UPDATE sqlite_master SET sql = replace(sql, ?, ?) WHERE rootpage = 0", (old, new))
        app.execute("PRAGMA writable_schema = RESET")

    app.executescript(index("found", module, remove) + index("other", "fts4(body, tokenize=porter)", DELETE) + ROWS)
    app.executemany("INSERT INTO notes VALUES (?, ?)", [(each, f"Running number{each}") for each in range(400)])
    app.execute("DELETE FROM notes WHERE id = 'secret'")
    rename_tokenizer("porter", "unknown")
    report = await forget(tmp_path)
    assert not has_secret(tmp_path / "app.db")
    assert report.remnants[str(tmp_path / "app.db")] == ["found", "other"]
    rename_tokenizer("unknown", "porter")
    app.execute("INSERT INTO found (found) VALUES ('integrity-check')")
    assert app.execute("SELECT count(*) FROM found WHERE found MATCH 'runs'").fetchall() == [(400,)]
    assert app.execute("PRAGMA integrity_check").fetchall() == [("ok",)]


async def test_an_application_s_indexes_in_the_store_are_cleaned(tmp_path):
    async with Node(tmp_path, config=loopback()) as node:
        path = node.home.database_path
        with closing(sqlite3.connect(path)) as db:
            db.executescript(f"{NOTES}; {ALL} CREATE VIRTUAL TABLE by_hand USING fts5(body)")
        await node.add_table("notes", {"id": "TEXT"}, {"body": "TEXT"})
        for key, body in (("secret", "Login zebra7lantern"), ("kept", "Buy milk")):
            await node.put("notes", {"id": key}, {"body": body})
        report = await node.forget("notes", {"id": "secret"})
        assert not has_secret(path)
        assert report.remnants == {str(path): ["by_hand"]}
    with closing(sqlite3.connect(path)) as db:
        assert_usable(db)


async def test_an_attached_application_s_indexes_are_cleaned(tmp_path):
    path = tmp_path / "notes.db"
    async with serving_node(tmp_path / "home") as node, attached(tmp_path, node.home.path) as app:
        items = await app.table("items", Item).create(key="id")
        with closing(sqlite3.connect(path)) as db:
            db.executescript(
                """CREATE VIRTUAL TABLE search USING fts5(id UNINDEXED, title);
                CREATE TRIGGER added AFTER INSERT ON items BEGIN INSERT INTO search VALUES (new.id, new.title); END;
                CREATE TRIGGER removed AFTER DELETE ON items BEGIN DELETE FROM search WHERE id = old.id; END"""
            )
        await items.upsert(Item("a", "zebra7lantern"), Item("b"))
        await node.forget("notes.items", {"id": "a"})
        await shows(app, lambda found: found.keys() == {"b"})
    assert not has_secret(path)
