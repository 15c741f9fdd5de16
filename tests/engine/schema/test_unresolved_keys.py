"""Events with unresolved keys are relayed once the table is recreated with a matching key."""

from pathlib import Path

from support.pair import Node, Wire, mesh

from meshnode.engine.core.context import Context, Hooks
from meshnode.engine.members.membership import load_membership
from meshnode.engine.schema import schema_changes
from meshnode.engine.schema.registry import TableSpec, register


def add_notes(node: Node, key: str) -> None:
    spec = TableSpec("main", "notes", {key: "TEXT"}, {"title": "TEXT"})
    node.context.transact(lambda tx: register(node.context, tx, spec))


def follow_schema(node: Node) -> None:
    node.context.transact(lambda _tx: None)
    while node.context.transact(lambda tx: schema_changes.step(node.context, tx)):
        pass


def test_newly_resolved_events_are_relayed(tmp_path: Path) -> None:
    author, relay, last = mesh(tmp_path, 3, tables=False)
    hooks = Hooks(on_schema_change=schema_changes.detect_schema_changes)
    relay.context = Context(relay.context.db, relay.context.env, relay.key, load_membership, hooks)
    for node in (author, last):
        add_notes(node, "id")
    author.write("n", "x")
    wire = Wire(author, relay)
    wire.settle()
    wire.cut()
    add_notes(relay, "number")
    assert relay.query("SELECT kind FROM meshnode_notices") == [("unresolved-key",)]
    assert "`meshnode rehydrate" in relay.query("SELECT sample FROM meshnode_notices")[0][0]
    wire = Wire(relay, last)
    wire.settle()
    assert last.rows() == {}
    with relay.context.transaction() as tx:
        tx.execute("DROP TABLE notes")
    follow_schema(relay)
    add_notes(relay, "id")
    follow_schema(relay)
    assert relay.rows() == {"n": "x"}
    relay.grew()
    wire.settle()
    assert last.rows() == {"n": "x"}
