"""Which definitions create or alter a table, and what the node publishes in turn (protocol §21)."""

from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace
from support.engines import Bench, members
from support.records import MESH_ID, site_key

from meshnode.engine.delivery.policy import apply_policy
from meshnode.engine.members.membership import add_records
from meshnode.engine.schema.publishing import publish
from meshnode.engine.schema.registry import TableSpec
from meshnode.errors import RegistrationError
from meshnode.model.hlc import Hlc
from meshnode.model.policy import Policy, TableClass
from meshnode.model.schema_records import ColumnDefinition, FileTable, TableDefinition, seal_schema_record
from meshnode.model.scope import Scope
from meshnode.store.log import schema_records
from meshnode.tables.definitions import follow
from meshnode.tables.definitions.service import exchange

READER, RETIRED = 4, 5
ID = (ColumnDefinition("id", "TEXT"),)
_issued = count(1)


def table(name: str = "t", **columns: str) -> TableDefinition:
    return TableDefinition("main", name, ID, tuple(ColumnDefinition(*each) for each in columns.items()))


def renamed(name: str, *former: str) -> TableDefinition:
    return replace(table(), columns=(ColumnDefinition(name, "TEXT", former),))


class DefinitionBench(Bench):
    shared_file = False

    def define(self, *bodies: TableDefinition, site: int = 2) -> None:
        """Receive a site's definitions, and run the exchange."""
        context = self.engine.context
        issued = [replace(body, issued=Hlc(next(_issued), 0)) for body in bodies]
        records = [seal_schema_record(site_key(site), MESH_ID, body).data for body in issued]
        assert context.transact(lambda tx: add_records(context, tx, records, peer=None)).added == len(bodies)
        self.exchange()

    def exchange(self) -> None:
        context = self.engine.context
        context.transact(lambda tx: exchange(context, tx, create=True, shared_file=self.shared_file))
        while self.engine.follow_schema():
            pass

    def columns(self, name: str = "t") -> dict[str, str]:
        return dict(self.sql("SELECT name, type FROM pragma_table_info(?)", name))

    def published(self) -> dict[str, TableDefinition]:
        found = self.engine.context.transact(schema_records.definitions)
        return {body.table: body for site, body in found if site == self.key.site}


@pytest.fixture
def device(tmp_path: Path) -> Iterator[DefinitionBench]:
    keys = [site_key(number).public_key for number in range(1, 6)]
    membership = members(keys, {site_key(READER).site: "reader"}, {site_key(RETIRED).site: Hlc(2**50, 0)})
    made = DefinitionBench(tmp_path, membership=membership)
    yield made
    made.engine.close()


def test_a_table_is_created_with_its_held_rows_and_published(device: DefinitionBench) -> None:
    assert device.deliver([device.event(2, 1, {"id": "1"}, {"a": "007"})]) == ["held"]
    device.define(table(a="TEXT"))
    assert device.sql("SELECT * FROM t") == [("1", "007")]
    assert device.published()["t"].columns == table(a="TEXT").columns


def test_concurrent_additions_merge_and_nothing_is_dropped(device: DefinitionBench) -> None:
    device.define(table(a="TEXT", b="INTEGER"))
    device.deliver([device.event(3, 1, {"id": "1"}, {"c": 1.5})])
    device.define(table(a="VARCHAR(9)", c="REAL"), site=3)
    device.define(replace(table(), removed=True))
    assert device.columns() == {"id": "TEXT", "a": "TEXT", "b": "INTEGER", "c": "REAL"}
    assert device.sql("SELECT c FROM t") == [(1.5,)]


INCOMPATIBLE = [
    replace(table(a="TEXT", new="TEXT"), key=(ColumnDefinition("key", "TEXT"),)),
    replace(table(a="TEXT", new="TEXT"), key=(ColumnDefinition("id", "INTEGER"),)),
    table(a="INTEGER", new="TEXT"),
    table(A="TEXT", new="TEXT"),
    table("T", a="TEXT", new="TEXT"),
    replace(table("t:meshnode-token", new="TEXT"), key=(*ID, ColumnDefinition("id:meshnode-token"))),
]


@pytest.mark.parametrize("other", INCOMPATIBLE)
def test_an_incompatible_definition_changes_nothing(device: DefinitionBench, other: TableDefinition) -> None:
    device.define(table(a="TEXT"))
    device.define(other, site=3)
    assert device.columns() == {"id": "TEXT", "a": "TEXT"}
    assert device.published().keys() == {"t"}


def test_no_table_is_created_while_its_definitions_disagree(device: DefinitionBench) -> None:
    context = device.engine.context
    apply_policy(context, Policy(Scope(("main.other",))))
    device.define(table(a="TEXT"))
    device.define(table(a="INTEGER"), site=3)
    apply_policy(context, Policy())
    device.exchange()
    assert device.columns() == {}
    device.define(table(a="TEXT"), site=3)
    assert device.columns() == {"id": "TEXT", "a": "TEXT"}


def test_a_local_table_of_that_name_is_left_alone(device: DefinitionBench) -> None:
    device.sql("CREATE TABLE t (id TEXT PRIMARY KEY, secret)")
    device.define(table(a="TEXT"))
    assert (device.columns(), device.published()) == ({"id": "TEXT", "secret": ""}, {})


@pytest.mark.parametrize("site", [READER, RETIRED])
def test_readers_and_retired_devices_create_nothing(device: DefinitionBench, site: int) -> None:
    device.define(table("mine"))
    device.define(table(), table("mine", a="TEXT"), site=site)
    assert (device.columns(), device.columns("mine")) == ({}, {"id": "TEXT"})


def test_a_raw_table_needs_the_opt_in_and_stays_raw(device: DefinitionBench) -> None:
    device.define(replace(table(), raw=True))
    assert device.columns() == {}
    apply_policy(device.engine.context, Policy(replicate_raw_ingress=True))
    device.exchange()
    assert device.sql("SELECT class FROM meshnode_tables WHERE registered") == [("raw",)]
    assert device.published()["t"].raw


def test_a_private_table_is_not_altered(device: DefinitionBench) -> None:
    device.engine.register_table(TableSpec("main", "t", {"id": "TEXT"}, table_class=TableClass.PRIVATE))
    device.define(table(a="TEXT"))
    assert device.columns() == {"id": "TEXT"}


def test_a_removed_table_is_not_created_again(device: DefinitionBench) -> None:
    context = device.engine.context
    context.transact(lambda tx: publish(context, tx, replace(table(), removed=True)))
    device.define(table(a="TEXT"))
    assert device.columns() == {}
    device.engine.register_table(TableSpec("main", "t", {"id": "TEXT"}))
    device.exchange()
    assert not device.published()["t"].removed


def test_a_dropped_column_or_table_does_not_come_back(device: DefinitionBench) -> None:
    device.define(table(a="TEXT", b="TEXT"), table("u"))
    device.sql("ALTER TABLE t DROP COLUMN a")
    device.sql("DROP TABLE u")
    device.reopen()
    device.define(table(a="TEXT", b="TEXT", c="TEXT"))
    assert (list(device.columns()), device.columns("u")) == (["id", "b", "c"], {})


def test_a_rename_is_followed_and_the_old_name_is_not_added_again(device: DefinitionBench) -> None:
    device.define(table(a="TEXT"))
    device.deliver([device.event(2, 1, {"id": "1"}, {"a": "kept"})])
    device.define(renamed("b", "a"), site=3)
    device.exchange()
    assert device.sql("SELECT * FROM t") == [("1", "kept")]
    assert device.published()["t"].columns == renamed("b", "a").columns


@pytest.mark.parametrize("other", [renamed("c", "a"), renamed("a", "b")], ids=["concurrent", "opposite"])
def test_rival_renames_come_to_rest(device: DefinitionBench, other: TableDefinition) -> None:
    device.define(renamed("b", "a"))
    device.define(other, site=3)
    before = device.sql("PRAGMA schema_version")
    device.exchange()
    assert list(device.columns()) == ["id", "b"]
    assert device.sql("PRAGMA schema_version") == before


@pytest.mark.parametrize("file", [None, FileTable(1, "t")])
def test_a_late_device_reads_events_under_a_former_name(device: DefinitionBench, file: FileTable | None) -> None:
    device.deliver([device.event(2, 1, {"id": "1"}, {"a": "kept"})])
    device.define(replace(renamed("b", "a"), file=file))
    assert device.sql("SELECT b FROM t") == [("kept",)]


def test_an_adopted_table_becomes_a_plain_table_that_is_not_published(device: DefinitionBench) -> None:
    key = (ColumnDefinition("id", "INTEGER"), ColumnDefinition("id:meshnode-token", "INTEGER"))
    columns = (ColumnDefinition("a", "TEXT", not_null=True, default="x"),)
    file = FileTable(1, "t", uniques=(("a",),))
    device.define(TableDefinition("main", "t:meshnode-token", key, columns, file), replace(table("u"), file=file))
    assert device.deliver([device.event(2, 1, {"id": 1, key[1].name: 7}, {}, table="t:meshnode-token")]) == ["applied"]
    assert device.sql("SELECT * FROM t") == [(1, 7, None)]
    assert (device.columns("u"), device.published()) == ({"id": "TEXT"}, {})


@pytest.mark.parametrize("made", [{"by_sql": True}, {"file": FileTable(1, "t")}])
def test_in_an_applications_database_its_own_sql_keeps_working(device: DefinitionBench, made: dict[str, Any]) -> None:
    device.shared_file = True
    device.define(replace(table(a="TEXT"), **made), table("plain"))
    device.sql("CREATE TABLE t (id TEXT PRIMARY KEY)")
    device.engine.register_table(TableSpec("main", "t"))
    device.exchange()
    device.sql("ALTER TABLE t ADD COLUMN a TEXT NOT NULL DEFAULT ''")
    assert {name: each.by_sql for name, each in device.published().items()} == {"plain": False, "t": True}


def test_a_peers_text_stays_text(device: DefinitionBench) -> None:
    name = 'x"); DROP TABLE meshnode_log; --'
    device.define(table(name, **{name: "SELECT", "b": "INT AUTOINCREMENT"}))
    device.define(table(name, c="TEXT FROM x"), site=3)
    assert device.columns(name) == {"id": "TEXT", name: "NUMERIC", "b": "INTEGER", "c": "TEXT"}
    assert device.deliver([device.event(2, 1, {"id": "1"}, {name: 1}, table=name)]) == ["applied"]


def test_unusable_definitions_do_not_block_the_others(device: DefinitionBench) -> None:
    tokens = [table(name) for name in ("a:meshnode-token", ":meshnode-token")]
    device.define(*tokens, table("b", É="", é=""), table("z"))
    assert device.sql("SELECT name FROM meshnode_tables WHERE registered") == [("z",)]


def test_creation_is_bounded(device: DefinitionBench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(follow, "AUTOMATIC_TABLES", 3)
    monkeypatch.setattr(follow, "AUTOMATIC_CHANGES", 2)
    device.define(*(table(f"t{number}") for number in range(5)))
    assert len(device.published()) == 2
    device.exchange()
    assert len(device.published()) == 3
    assert device.sql("SELECT DISTINCT kind FROM meshnode_notices") == [("schema-limit",)]
    device.define(table("t0", **{f"a{number}": "" for number in range(3)}))
    device.exchange()
    assert len(device.columns("t0")) == 4


def test_a_table_does_not_grow_past_the_column_limit(device: DefinitionBench) -> None:
    device.define(table(**{f"a{number}": "" for number in range(255)}))
    device.define(table(x="", y=""), site=3)
    assert list(device.columns())[-2:] == ["a254", "x"]


def test_the_first_table_add_may_differ_from_the_table_that_arrived(device: DefinitionBench) -> None:
    device.define(table(a="INTEGER", b="TEXT"))
    device.deliver([device.event(2, 1, {"id": "1"}, {"a": "007", "b": "kept", "c": 3})])
    device.sql("CREATE INDEX by_b ON t (b)")
    with pytest.raises(RegistrationError, match="exists with other columns"):
        device.engine.register_table(TableSpec("main", "t", {"key": "TEXT"}))
    spec = TableSpec("main", "t", {"id": "VARCHAR(9)"}, {"a": "TEXT", "c": "INT"}, True, TableClass.RAW)
    for _ in range(2):
        device.engine.register_table(spec)
        device.exchange()
    assert device.columns() == {"id": "VARCHAR(9)", "a": "TEXT", "b": "TEXT", "c": "INT"}
    assert device.sql("SELECT * FROM t INDEXED BY by_b") == [("1", "007", "kept", 3)]
    assert device.sql("SELECT class, own_numbers FROM meshnode_tables") == [("raw", 1)]
    with pytest.raises(RegistrationError, match="exists with other columns"):
        device.engine.register_table(TableSpec("main", "t", {"id": "VARCHAR(9)"}, {"typo": "TEXT"}))
