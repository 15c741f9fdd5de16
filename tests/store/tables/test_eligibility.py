"""Each reason why a table cannot be replicated, at registration and after a later schema change (protocol §5)."""

import re
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import pytest
from support.engines import Bench

from meshnode.engine.schema.registry import TableSpec
from meshnode.errors import NotFoundError, RegistrationError
from meshnode.limits import KEY_COLUMNS, NAME_BYTES
from meshnode.model.event import Event

T = TableSpec("main", "t")
FIT = "CREATE TABLE t (id TEXT PRIMARY KEY, mail TEXT, n INTEGER CHECK (n < 1000))"
LONG = "x" * (NAME_BYTES + 1)
KEYS = [f"k{number}" for number in range(KEY_COLUMNS + 1)]
COPY = "INSERT INTO t (id, mail, n) SELECT id, mail, n FROM old"


def instead(create: str, copy: str = COPY) -> list[str]:
    """Recreate the table, as applications do for changes that ALTER TABLE cannot make."""
    return ["CREATE TABLE old AS SELECT * FROM t", "DROP TABLE t", create, copy, "DROP TABLE old"]


@dataclass(frozen=True)
class Refusal:
    """A schema change and the facts that its error must name."""

    statements: list[str]
    named: str  # the column, or what else is wrong
    why: str


REFUSALS = {
    "no primary key": Refusal(instead("CREATE TABLE t (id TEXT, mail, n)"), "'t'", "no primary key"),
    "no primary key, copied": Refusal(
        ["CREATE TABLE new AS SELECT * FROM t", "DROP TABLE t", "ALTER TABLE new RENAME TO t"], "'t'", "no primary key"
    ),
    "collation": Refusal(
        instead("CREATE TABLE t (id TEXT COLLATE NOCASE PRIMARY KEY, mail COLLATE NOCASE, n)"), "'id'", "NOCASE"
    ),
    "collation in the key's list": Refusal(
        instead("CREATE TABLE t (id TEXT NOT NULL, mail, n, PRIMARY KEY (id COLLATE RTRIM)) WITHOUT ROWID"),
        "'id'",
        "RTRIM",
    ),
    "unique index": Refusal(["CREATE UNIQUE INDEX by_mail ON t (mail)"], "'mail'", "UNIQUE"),
    "unique index of some rows": Refusal(
        ["CREATE UNIQUE INDEX by_mail ON t (mail, n DESC) WHERE n > 900"], "'mail', 'n'", "UNIQUE"
    ),
    "unique index of an expression": Refusal(
        ["CREATE UNIQUE INDEX by_mail ON t (lower(mail || 'unique index'), n)"], "'an expression', 'n'", "UNIQUE"
    ),
    "unique index of the key by letter": Refusal(
        ["CREATE UNIQUE INDEX by_id ON t (id COLLATE NOCASE)"], "'id'", "UNIQUE"
    ),
    "unique column": Refusal(
        instead(
            "CREATE TABLE t (id TEXT PRIMARY KEY, mail TEXT CONSTRAINT one UNIQUE ON CONFLICT REPLACE DEFAULT 'none', "
            "n CHECK (n <> 'UNIQUE'))"
        ),
        "'mail'",
        "UNIQUE",
    ),
    "unique columns": Refusal(
        instead(
            "CREATE TABLE t (\n  id TEXT PRIMARY KEY, -- the key, UNIQUE\n  mail DEFAULT (1 + 2), n,\n"
            '  CONSTRAINT "UNIQUE" CHECK (n < 1000) -- last, but one\n  , UNIQUE (mail, n), UNIQUE (n)\n)'
        ),
        "'n'",
        "UNIQUE",
    ),
    "unique generated column": Refusal(
        instead("CREATE TABLE t (id TEXT PRIMARY KEY, mail, n, g AS (mail || n) UNIQUE)"), "'g'", "UNIQUE"
    ),
    "numbered": Refusal(
        ["DROP TABLE t", "CREATE TABLE t (id INTEGER PRIMARY KEY, mail, n)"], "'id'", "a bare INTEGER PRIMARY KEY"
    ),
    "numbered, listed": Refusal(
        ["DROP TABLE t", "CREATE TABLE t (id INTEGER, mail TEXT, n, PRIMARY KEY (id))"],
        "'id'",
        "a bare INTEGER PRIMARY KEY",
    ),
    "numbered for ever": Refusal(
        [
            "DROP TABLE t",
            "CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, mail, n) STRICT".replace(
                "mail, n", "mail TEXT, n INT"
            ),
        ],
        "'id'",
        "AUTOINCREMENT",
    ),
    "numbered for ever, listed": Refusal(
        ["DROP TABLE t", "CREATE TABLE t (id INTEGER, mail, n, PRIMARY KEY (id AUTOINCREMENT))"],
        "'id'",
        "AUTOINCREMENT",
    ),
    "view": Refusal(["ALTER TABLE t RENAME TO u", "CREATE VIEW t AS SELECT * FROM u"], "'t'", "is a view"),
    "view of nothing": Refusal(
        ["CREATE VIEW v AS SELECT * FROM t", "DROP TABLE t", "CREATE VIEW t AS SELECT * FROM nowhere"],
        "'t'",
        "is a view",
    ),
    "virtual": Refusal(["DROP TABLE t", "CREATE VIRTUAL TABLE t USING fts5 (mail)"], "'t'", "is a virtual table"),
    "another letter case": Refusal(
        ["ALTER TABLE t RENAME TO tt", "ALTER TABLE tt RENAME TO T"], "'T'", "case-sensitive"
    ),
    "too many key columns": Refusal(
        instead(
            f"CREATE TABLE t (id TEXT, mail, n, {', '.join(f'{key} DEFAULT 1' for key in KEYS)}, "
            f"PRIMARY KEY ({', '.join(KEYS)}, id))"
        ),
        "'t'",
        f"{KEY_COLUMNS + 2} key columns",
    ),
    "name too long": Refusal([f"ALTER TABLE t ADD COLUMN {LONG}"], f"'{LONG[:40]}'", "1 to 128 bytes"),
    "no name": Refusal(['ALTER TABLE t ADD COLUMN ""'], "''", "1 to 128 bytes"),
    "missing": Refusal(["DROP TABLE t"], "'t'", "there is no table"),
}
BESIDE = ["CREATE INDEX by_n ON t (n)", "CREATE TABLE audit (id)"]
TRIGGER = "CREATE TRIGGER noted AFTER INSERT ON t BEGIN INSERT INTO audit VALUES (new.id || ';'); SELECT 1; END"

Do = Callable[[Bench, list[str]], None]


def _running(bench: Bench, statements: list[str]) -> None:
    for statement in statements:
        bench.sql(statement)
    bench.engine.write([])


def _stopped(bench: Bench, statements: list[str]) -> None:
    bench.engine.close()
    for statement in statements:
        bench.sql(statement)
    bench.reopen()


def assert_explains(message: str, refusal: Refusal) -> None:
    assert "'t'" in message
    assert refusal.named in message
    assert refusal.why in message
    assert not re.search(r"(CREATE|DROP|ALTER) (TABLE|INDEX|VIEW)|recreate", message), "no schema change is advised"


def restore_schema(bench: Bench) -> None:
    """Replace whatever is called `t` by an empty table of the original schema."""
    for (kind,) in bench.sql("SELECT type FROM sqlite_master WHERE name = 't' COLLATE NOCASE"):
        bench.sql(f"DROP {kind} t")
    bench.sql(FIT)


def written(bench: Bench) -> list[Event]:
    events = [bench.event(2, n, {"id": f"r{n}"}, {"mail": f"{n}@x", "n": n}) for n in range(30)]
    return [*events, *(bench.event(3, 100 + n, {"id": f"r{n}"}, None) for n in range(0, 30, 7))]


def later(bench: Bench) -> list[Event]:
    return [
        bench.event(2, 200, {"id": "r1"}, {"mail": "changed"}),
        bench.event(3, 201, {"id": "r0"}, {"n": 5}),
        bench.event(3, 202, {"id": "new"}, {"mail": "2@x", "n": 2}),
    ]


@pytest.mark.slow
@pytest.mark.parametrize("do", [_running, _stopped])
@pytest.mark.parametrize("kind", REFUSALS)
def test_a_later_schema_change_is_reported_and_reverting_it_restores_all_rows(
    kind: str, do: Do, tmp_path: Path
) -> None:
    refusal, bench = REFUSALS[kind], Bench(tmp_path)
    for statement in (FIT, *BESIDE, TRIGGER):
        bench.sql(statement)
    bench.engine.register_table(T)
    assert set(bench.deliver(written(bench), author_stream=False)) == {"applied"}

    do(bench, refusal.statements)

    notice = bench.notices()["table-unusable"]
    assert notice.table == "t"
    assert_explains(notice.sample, refusal)
    assert set(bench.deliver(later(bench), author_stream=False)) == {"held"}
    with pytest.raises(NotFoundError):
        bench.get({"id": "r1"})

    if do is _stopped:
        bench.engine.close()
    restore_schema(bench)
    if do is _stopped:
        bench.reopen()
    bench.engine.write([])
    while bench.engine.follow_schema():
        pass

    assert "table-unusable" not in bench.notices(), "it is mended"
    assert bench.sql("SELECT count(*) FROM meshnode_held WHERE events > 0") == [(0,)]
    other = Bench(tmp_path, name="untroubled.db")
    other.sql(FIT)
    other.engine.register_table(T)
    other.deliver([*written(bench), *later(bench)], author_stream=False)
    assert bench.digest() == other.digest()
    assert set(bench.deliver([bench.event(2, 300, {"id": "r2"}, {"n": 7})])) == {"applied"}


@pytest.mark.slow
@pytest.mark.parametrize("kind", REFUSALS)
def test_registration_names_table_column_and_reason(kind: str, tmp_path: Path) -> None:
    refusal, bench = REFUSALS[kind], Bench(tmp_path)
    for statement in (FIT, *BESIDE, "INSERT INTO t VALUES ('x', 'x@x', 1), ('y', 'y@y', 2)"):
        bench.sql(statement)
    for statement in refusal.statements:
        bench.sql(statement)
    with pytest.raises(RegistrationError, match=re.escape(refusal.named)) as caught:
        bench.engine.register_table(T)
    assert bench.tables() == []
    assert_explains(str(caught.value), refusal)


def test_registering_a_missing_table_suggests_creating_it(tmp_path: Path) -> None:
    with pytest.raises(RegistrationError, match=r"no table 't'.*create it.*key"):
        Bench(tmp_path).engine.register_table(T)


def test_a_part_of_a_virtual_table_is_refused(tmp_path: Path) -> None:
    bench = Bench(tmp_path)
    bench.sql("CREATE VIRTUAL TABLE words USING fts5 (x)")
    with pytest.raises(RegistrationError, match="is a part of a virtual table"):
        bench.engine.register_table(TableSpec("main", "words_content"))


def test_a_generated_column_is_allowed(tmp_path: Path) -> None:
    bench = Bench(tmp_path)
    bench.sql(FIT)
    bench.engine.register_table(T)
    bench.deliver(written(bench), author_stream=False)
    before = bench.digest()
    _running(bench, ["ALTER TABLE t ADD COLUMN g AS (mail || '!')"])
    assert bench.digest() == before
    assert "table-unusable" not in bench.notices()
    assert bench.sql("SELECT g FROM t WHERE id = 'r1'") == [("1@x!",)]
