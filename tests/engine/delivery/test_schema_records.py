"""Storing, validating and delivering table definitions and version changes (protocol §21)."""

from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace
from support.pair import MESH_ID, NOTES, Node, Wire, mesh, settle
from support.records import site_key, vouch

from meshnode import limits
from meshnode.codec import cbor, cose
from meshnode.engine.core import schema_signing
from meshnode.engine.delivery import inbox
from meshnode.engine.members.membership import RecordsOutcome, add_records, all_records
from meshnode.engine.schema.publishing import publish
from meshnode.model.hlc import Hlc
from meshnode.model.policy import Policy, TableClass
from meshnode.model.schema_records import (
    MAX_STEPS,
    PAUSES_TABLE,
    TABLE,
    VERSION,
    ColumnDefinition,
    FileVersion,
    HistoryCut,
    Pause,
    SchemaBody,
    TableDefinition,
    VersionChange,
    is_schema_record,
    seal_schema_record,
)
from meshnode.model.scope import Scope
from meshnode.store.log import pauses, schema_records

pytestmark = pytest.mark.slow

ID = {"name": "id", "type": "TEXT"}


def table(name: str = "notes", *columns: str) -> TableDefinition:
    return TableDefinition("main", name, (ColumnDefinition("id", "TEXT"),), tuple(map(ColumnDefinition, columns)))


def version(number: int) -> VersionChange:
    return VersionChange(1, FileVersion(number), Hlc(number, 0), migrated=True)


def issue(node: Node, *bodies: SchemaBody) -> list[bool]:
    with node.context.transaction() as tx:
        stored = [publish(node.context, tx, body) for body in bodies]
    node.grew()
    return stored


def receive(node: Node, *records: bytes) -> RecordsOutcome:
    with node.context.transaction() as tx:
        return add_records(node.context, tx, records, peer=site_key(2).site)


def tables(node: Node) -> dict[str, list[str]]:
    with node.context.transaction() as tx:
        return {body.table: [each.name for each in body.columns] for _, body in schema_records.definitions(tx)}


def versions(node: Node) -> list[int]:
    with node.context.transaction() as tx:
        return [body.after.physical for _, body in schema_records.version_changes(tx)]


def notices(node: Node) -> set[object]:
    return {kind for (kind,) in node.query("SELECT kind FROM meshnode_notices")}


@pytest.fixture
def received(monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """Collect the site of the receiver of each schema record."""
    sites: list[bytes] = []

    def add(context: Any, tx: Any, records: list[bytes], *, peer: bytes) -> RecordsOutcome:
        sites.extend(context.site for each in records if is_schema_record(each))
        return add_records(context, tx, records, peer=peer)

    monkeypatch.setattr(inbox, "add_records", add)
    return sites


def test_a_definition_replaces_the_signers_earlier_one_and_leaves_the_clock_alone(tmp_path: Path) -> None:
    (node,) = mesh(tmp_path, 1)
    clock = node.context.clock
    assert issue(node, table("t", "a"), table("t", "a"), table("t", "a", "b")) == [True, False, True]
    assert tables(node) == {"t": ["a", "b"]}
    assert node.query("SELECT count(*) FROM meshnode_schema_records") == [(2,)]  # with the node's period
    assert node.context.clock == clock
    with node.context.transaction() as tx:
        assert not any(map(is_schema_record, all_records(tx)))  # which pairing sends


def test_a_default_of_another_type_is_a_change(tmp_path: Path) -> None:
    (node,) = mesh(tmp_path, 1)
    bodies = [replace(table(), columns=(ColumnDefinition("a", default=value),)) for value in (1, 1.0, 1.0)]
    assert issue(node, *bodies) == [True, True, False]


def test_the_latest_definition_wins_in_any_order(tmp_path: Path) -> None:
    first, second, author = mesh(tmp_path, 3)
    bodies = [replace(table("t", name), issued=Hlc(at, 0)) for at, name in enumerate("ab")]
    records = [seal_schema_record(author.key, MESH_ID, body).data for body in bodies]
    receive(first, *records)
    receive(second, *reversed(records))
    assert tables(first) == tables(second) == {"t": ["b"]}


def test_the_largest_table_and_version_fit(tmp_path: Path) -> None:
    author, peer = mesh(tmp_path, 2)
    names = [f"{number:0128}" for number in range(limits.PAYLOAD_COLUMNS)]
    columns = tuple(ColumnDefinition(name, "VARCHAR(200)", ("x" + name[1:],), default="y" * 200) for name in names)
    steps = tuple(number.to_bytes(6) for number in range(MAX_STEPS))
    assert all(issue(author, replace(table(), columns=columns), replace(version(1), version=FileVersion(1, steps))))
    Wire(author, peer).settle()
    assert (tables(peer), versions(peer)) == ({"notes": names}, [1])


FILE = {"file": 1, "name": "t"}
INVALID_TABLES: list[dict[str, Any]] = [
    {"table": "meshnode_log"},
    {"table": "a.b"},
    {"table": "x" * 129},
    {"table": ""},
    {"table": 5},
    {"key": []},
    {"key": [{"name": f"k{number}"} for number in range(17)]},
    {"columns": [{"name": f"c{number}"} for number in range(257)]},
    {"columns": [{"name": "ID"}]},
    {"columns": [{"name": "a\0"}]},
    {"columns": [{"name": "a", "type": "TEXT); DROP TABLE notes; --"}]},
    {"columns": [{"name": "a", "type": "TEXT UNIQUE"}]},
    {"columns": [{"name": "a", "default": [1]}]},
    {"columns": [{"name": "a", "filler": 2**63}]},
    {"columns": [{"name": "a", "former_names": [f"f{number}" for number in range(65)]}]},
    {"columns": [{"name": "a", "default": "x" * limits.SCHEMA_RECORD_BYTES}]},
    {"file": FILE | {"uniques": [[]]}},
    {
        "file": FILE
        | {"references": [{"columns": ["id"], "parent": "p", "parent_columns": ["id"], "on_delete": "; --"}]}
    },
    {"issued": [-1, 0]},
    {"padding": [0] * limits.SCHEMA_RECORD_ITEMS},
]
INVALID_VERSIONS: list[dict[str, Any]] = [
    {"steps": [b"short"]},
    {"steps": [b"bbbbbb", b"aaaaaa"]},
    {"steps": [number.to_bytes(6) for number in range(MAX_STEPS + 1)]},
    {"label": "x" * 1025},
    {"number": 2**63},
]


def test_invalid_records_are_dropped(tmp_path: Path) -> None:
    node, author = mesh(tmp_path, 2)

    def signed(content_type: str, fields: dict[str, Any]) -> bytes:
        return cose.seal(content_type, author.site, cbor.encode(fields), external_aad=MESH_ID, sign=author.key.sign)

    valid_table = {"schema": "main", "table": "t", "key": [ID], "columns": []}
    valid_version = {"file": 1, "version": {}, "after": [1, 0], "migrated": False}
    for fields in INVALID_TABLES:
        assert receive(node, signed(TABLE, valid_table | fields)) == RecordsOutcome(dropped=1), list(fields)
    for fields in INVALID_VERSIONS:
        assert receive(node, signed(VERSION, valid_version | {"version": fields})) == RecordsOutcome(dropped=1)
    assert notices(node) == {"malformed"}
    valid = signed(TABLE, valid_table | {"added_later": 1}), signed(VERSION, valid_version)
    assert receive(node, *valid) == RecordsOutcome(added=2)


def test_forged_records_and_those_of_non_members_are_dropped(tmp_path: Path) -> None:
    node, author = mesh(tmp_path, 2)
    genuine = seal_schema_record(author.key, MESH_ID, table()).data
    forged = genuine[:-1] + bytes([genuine[-1] ^ 1])
    assert receive(node, forged, seal_schema_record(site_key(9), MESH_ID, table()).data).dropped == 2
    assert (tables(node), notices(node)) == ({}, {"bad-signature", "unknown-signer"})


@pytest.mark.parametrize(("limit", "value"), [("SCHEMA_RECORDS_PER_SIGNER", 2), ("SCHEMA_BYTES_PER_SIGNER", 450)])
def test_a_signer_at_its_quota_can_still_replace_a_definition(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limit: str, value: int
) -> None:
    node, author = mesh(tmp_path, 2)
    monkeypatch.setattr(schema_signing, limit, value)
    bodies = [table("a"), table("b"), table("c"), replace(table("a", "x"), issued=Hlc(1, 0))]
    outcome = receive(node, *(seal_schema_record(author.key, MESH_ID, body).data for body in bodies))
    assert outcome == RecordsOutcome(added=3, dropped=1)
    assert (tables(node), notices(node)) == ({"a": ["x"], "b": []}, {"schema-limit"})


def test_an_invalid_body_is_not_published(tmp_path: Path) -> None:
    (node,) = mesh(tmp_path, 1)
    assert issue(node, replace(table(), columns=(ColumnDefinition("a", default=float("inf")),))) == [False]
    assert (tables(node), notices(node)) == ({}, {"schema-limit"})


def test_a_clock_that_was_ahead_does_not_freeze_definitions(tmp_path: Path) -> None:
    author, peer = mesh(tmp_path, 2)
    author.time.now_ms += 10**10
    issue(author, table("t", "a"), version(1))
    author.time.now_ms -= 10**10
    wire = Wire(author, peer)
    wire.settle()
    issue(author, table("t", "b"), version(2))
    wire.settle()
    assert (tables(peer), versions(peer)) == ({"t": ["b"]}, [1, 2])


def test_a_restored_signer_regains_its_records_and_publishes_above_them(tmp_path: Path) -> None:
    author, peer = mesh(tmp_path, 2)
    Wire(author, peer).settle()
    backup = author.backup()
    author.time.now_ms += 10**10
    issue(author, table("t", "a"), version(1))
    author.time.now_ms -= 10**10
    author.ends[0].wire.settle()
    author.lose(backup)
    wire = Wire(author, peer)
    wire.settle()
    assert versions(author) == [1]
    issue(author, table("t", "b"))
    wire.settle()
    assert tables(peer) == {"t": ["b"]}


def test_a_peer_gets_records_only_once(tmp_path: Path, received: list[bytes]) -> None:
    author, peer = mesh(tmp_path, 2)
    issue(author, *(table(f"t{number}") for number in range(limits.BATCH_EVENTS + 9)), version(1))
    author.admit(vouch(author.key, site_key(9), 50))
    author.write("n1", "Milk")
    counts = []
    for _ in range(2):
        wire = Wire(author, peer)
        wire.settle()
        wire.cut()
        counts.append(received.count(peer.site))
        assert peer.rows() == {"n1": "Milk"}
        assert site_key(9).site in peer.context.membership.by_site
    assert counts == [limits.BATCH_EVENTS + 12, limits.BATCH_EVENTS + 12]
    assert versions(peer) == [1]


def test_a_definition_waits_for_the_peers_scope(tmp_path: Path) -> None:
    author, peer = mesh(tmp_path, 2)
    peer.scope = Scope(("main.notes",))
    issue(author, table("notes"), table("other"), table("notes:meshnode-token"))
    Wire(author, peer).settle()
    assert tables(peer).keys() == {"notes", "notes:meshnode-token"}
    peer.scope = Scope()
    Wire(author, peer).settle()
    assert "other" in tables(peer)


@pytest.mark.parametrize("table_class", [TableClass.PRIVATE, TableClass.RAW])
@pytest.mark.parametrize("restricted", [0, 1], ids=["at the author", "at the relay"])
def test_a_definition_waits_for_the_tables_class(tmp_path: Path, table_class: TableClass, restricted: int) -> None:
    nodes = author, relay, far = mesh(tmp_path, 3)
    nodes[restricted].classify(table_class)
    issue(author, table(NOTES[1]), table("other"))
    wires = [Wire(author, relay), Wire(relay, far)]
    settle(wires)
    assert tables(far).keys() == {"other"}
    if table_class is TableClass.PRIVATE:
        nodes[restricted].classify(TableClass.SHARED)
    else:
        for node in (author, relay):
            node.take(Policy(replicate_raw_ingress=True))
    settle(wires)
    assert tables(far).keys() == {"notes", "other"}


def test_a_version_change_precedes_later_events_everywhere(tmp_path: Path) -> None:
    author, relay, far = mesh(tmp_path, 3)
    for number in range(3 * limits.LIVE_BACKLOG):  # so that new events are sent ahead of a backlog
        author.write(f"n{number}", "old")
    wires, issued = [Wire(author, relay), Wire(relay, far)], 0
    while (steps := [step for wire in wires for step in wire.steps()[:1]]) or issued < 30:
        for step in steps:
            step()
        if issued < 30:
            issued += 1
            issue(author, version(issued))
            author.write("marker", str(issued))
        for node in (relay, far):
            for (title,) in node.query("SELECT title FROM notes WHERE id = 'marker'"):
                assert int(str(title)) in versions(node)
    assert far.rows()["marker"] == "30"


def test_records_of_a_signer_that_was_unknown_come_again(tmp_path: Path) -> None:
    relay, peer = mesh(tmp_path, 2)
    late = site_key(9)
    ahead = vouch(relay.key, late, relay.time.now_ms + 2 * limits.SKEW_MS)
    relay.admit(ahead, seal_schema_record(late, MESH_ID, version(1)).data)
    wire = Wire(relay, peer)
    wire.settle()
    assert (versions(relay), versions(peer)) == ([1], [])
    peer.admit(ahead)
    peer.ask()
    wire.settle()
    assert versions(peer) == [1]


PAUSE = Pause(Hlc(1, 0), Hlc(2, 0))


def sign_pauses(node: Node, *listed: Pause) -> bool:
    with node.context.transaction() as tx:
        return schema_signing.sign_and_store(node.context, tx, HistoryCut(*PAUSES_TABLE, pauses=listed), "")


def test_pauses_reach_a_peer_whatever_its_scope(tmp_path: Path) -> None:
    author, peer = mesh(tmp_path, 2)
    peer.scope = Scope(("main.notes",))
    sign_pauses(author, PAUSE)
    Wire(author, peer).settle()
    with peer.context.transaction() as tx:
        assert pauses.of_site(tx, author.site) == (PAUSE,)


def test_too_many_pauses_and_invalid_clocks_are_refused(tmp_path: Path) -> None:
    (node,) = mesh(tmp_path, 1)
    most = [PAUSE] * limits.PAUSES_PER_SITE
    assert sign_pauses(node, *most)
    assert not sign_pauses(node, *most, PAUSE)
    assert not sign_pauses(node, Pause(Hlc(-1, 0), Hlc(2, 0)))


def test_pauses_under_a_wrong_clock_do_not_date_later_definitions(tmp_path: Path) -> None:
    (node,) = mesh(tmp_path, 1)
    node.time.now_ms += 10**9
    sign_pauses(node, PAUSE)
    node.time.now_ms -= 10**9
    issue(node, table())
    with node.context.transaction() as tx:
        assert [body.issued.physical for _, body in schema_records.definitions(tx)] == [node.time.now_ms]
