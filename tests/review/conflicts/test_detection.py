"""Both authors record a conflict for concurrent writes to a cell, and neither does for sequential writes (NEOTH)."""

from pathlib import Path

import pytest
from support.bundles import carry
from support.pair import NOTES, Node, Wire, mesh, settle
from support.records import site_key, vouch

from meshnode.engine.apply.local_changes import LocalChange
from meshnode.engine.apply.local_writes import write_changes
from meshnode.engine.conflicts import conflict_store
from meshnode.engine.conflicts.records import Conflict
from meshnode.engine.delivery import incarnation
from meshnode.errors import NotFoundError, UsageError
from meshnode.model.conflict import Status
from meshnode.recovery.integrity.check_state import check_conflicts
from meshnode.recovery.integrity.findings import Findings
from meshnode.review.conflicts.resolution import acknowledge
from meshnode.review.conflicts.service import resolve


def stored(node: Node) -> list[Conflict]:
    with node.context.transaction() as tx:
        return [each for each in conflict_store.read_all(tx) if each.status is not Status.UNLISTED]


def unresolved(node: Node) -> list[tuple[str | None, object, object]]:
    """Return the column and both values of each open conflict."""
    return [(each.column, each.ours.value, each.theirs.value) for each in stored(node) if each.status is Status.OPEN]


def states(node: Node) -> list[str]:
    return [each.status.value for each in stored(node)]


@pytest.fixture
def pair(tmp_path: Path) -> tuple[Node, Node]:
    left, right = mesh(tmp_path, 2)
    link(left, right)
    return left, right


def link(left: Node, right: Node) -> None:
    """Connect the nodes, sync until idle, and disconnect."""
    wire = Wire(left, right)
    wire.settle()
    wire.cut()


def test_concurrent_writes_of_one_cell_are_kept_at_both_authors(pair: tuple[Node, Node]) -> None:
    left, right = pair
    left.write("n1", "Milk")
    right.time.now_ms += 1
    right.write("n1", "Oat milk")
    link(left, right)
    assert unresolved(left) == [("title", "Milk", "Oat milk")]
    assert unresolved(right) == [("title", "Oat milk", "Milk")]
    assert stored(left)[0].id == stored(right)[0].id


def renew(node: Node, voucher: Node, number: int) -> bytes:
    """Simulate `identity renew` and return the previous site id."""
    before, key = node.key, site_key(number)
    record = vouch(voucher.key, key, 1000 + node.time.now_ms)
    node.admit(record)
    node.context.transact(lambda tx: incarnation.switch_site(node.context, tx, key, bytes([number]) * 16))
    node.context.db.close()
    node.key = key
    node.open()
    voucher.admit(record)
    return before.site


@pytest.mark.parametrize("prefer", ["old self", "peer"])
def test_a_conflict_survives_an_identity_renewal(pair: tuple[Node, Node], prefer: str) -> None:
    right, left = pair  # the authority keeps its identity
    left.write("n1", "Milk")
    right.time.now_ms += 1
    right.write("n1", "Oat milk")
    link(left, right)
    before = renew(left, right, 9)
    link(left, right)
    assert unresolved(left) == [("title", "Milk", "Oat milk")]
    (conflict,) = stored(left)
    with pytest.raises(UsageError, match="no value in this conflict"):
        resolve(left.context, conflict.id, left.site)
    resolve(left.context, conflict.id, before if prefer == "old self" else right.site)
    link(left, right)
    assert states(left) == ["resolved"]
    assert left.rows() == right.rows() == {"n1": "Milk" if prefer == "old self" else "Oat milk"}
    findings = Findings()
    with left.context.transaction() as tx:
        check_conflicts(tx, findings)
    assert findings.differences == []


def test_a_sequential_write_is_no_conflict_after_a_renewal(pair: tuple[Node, Node], tmp_path: Path) -> None:
    right, left = pair
    left.write("n1", "Milk")
    right.time.now_ms += 1
    right.write("n1", "Oat milk")
    link(left, right)
    right.time.now_ms += 1
    right.write("n1", "both")
    right.time.now_ms += 1
    left.write("n2", "old self")
    renew(left, right, 9)
    carry(right, left, tmp_path / "bundle")  # before anything was sent as the new site
    assert unresolved(left) == [("title", "Milk", "both")]
    link(left, right)
    left.time.now_ms += 1
    right.write("n1", "once more")
    right.write("n2", "the peer's")
    link(left, right)
    assert unresolved(left) == [("title", "Milk", "once more")]  # nobody has chosen between them
    assert unresolved(right) == [("title", "once more", "Milk")]


def test_sequential_or_equal_writes_do_not_conflict(pair: tuple[Node, Node]) -> None:
    left, right = pair
    left.write("n1", "Milk")
    link(left, right)
    right.write("n1", "Oat milk")
    link(left, right)
    left.write("n1", "Soy milk")
    left.write("n1", "Rice milk")
    left.write("n2", "the same")
    right.write("n2", "the same")
    right.write("n3", "alone")
    right.write("n3", "alone, again")
    link(left, right)
    assert stored(left) == stored(right) == []
    assert left.rows() == right.rows() == {"n1": "Rice milk", "n2": "the same", "n3": "alone, again"}


def test_a_later_concurrent_write_replaces_the_earlier_one(pair: tuple[Node, Node]) -> None:
    left, right = pair
    left.write("n1", "a1")
    wire = Wire(left, right)
    right.write("n1", "b1")
    right.write("n1", "b2")
    wire.settle()
    assert unresolved(left) == [("title", "a1", "b2")]
    assert unresolved(right) == [("title", "b2", "a1")]


def test_a_write_over_the_winner_keeps_the_conflict_with_the_loser(pair: tuple[Node, Node]) -> None:
    left, right = pair
    left.write("n1", "a1")
    right.write("n1", "b1")
    link(left, right)
    assert len(unresolved(left)) == len(unresolved(right)) == 1
    right.write("n1", "b2")
    link(left, right)
    assert unresolved(left) == [("title", "a1", "b2")]
    assert unresolved(right) == [("title", "b2", "a1")]


@pytest.mark.parametrize("first", ["left", "right"])
def test_a_delete_against_a_concurrent_write_is_a_conflict_about_the_row(pair: tuple[Node, Node], first: str) -> None:
    left, right = pair
    left.write("n1", "Milk")
    link(left, right)
    order = [lambda: left.write("n1", None), lambda: right.write("n1", "Oat milk")]
    for write in order if first == "left" else reversed(order):
        write()
        left.time.now_ms += 1
    link(left, right)
    assert unresolved(left) == [(None, None, {"title": "Oat milk"})]
    assert unresolved(right) == [(None, {"title": "Oat milk"}, None)]
    assert left.rows() == right.rows() == ({"n1": "Oat milk"} if first == "left" else {})


def test_two_concurrent_deletes_do_not_conflict(pair: tuple[Node, Node]) -> None:
    left, right = pair
    left.write("n1", "Milk")
    link(left, right)
    left.write("n1", None)
    right.write("n1", None)
    link(left, right)
    assert stored(left) == stored(right) == []


def test_resolving_closes_the_conflict_at_the_other_author_too(pair: tuple[Node, Node]) -> None:
    left, right = pair
    left.write("n1", "Milk")
    right.time.now_ms += 1
    right.write("n1", "Oat milk")
    link(left, right)
    (conflict,) = stored(left)
    done = resolve(left.context, conflict.id, left.site)
    assert done is not None
    assert done.columns == {"title": "Milk"}
    left.grew()
    link(left, right)
    assert left.rows() == right.rows() == {"n1": "Milk"}
    assert states(left) == states(right) == ["resolved"]
    assert (stored(left)[0].ours.value, stored(left)[0].theirs.value) == ("Milk", "Oat milk")


def test_preferring_the_current_value_writes_nothing(pair: tuple[Node, Node]) -> None:
    left, right = pair
    left.write("n1", "Milk")
    right.time.now_ms += 1
    right.write("n1", None) if right.rows() else right.write("n1", "Oat milk")
    link(left, right)
    (conflict,) = stored(left)
    with pytest.raises(UsageError, match="has no value in this conflict"):
        resolve(left.context, conflict.id, bytes(16))
    assert resolve(left.context, conflict.id, right.site) is None
    with pytest.raises(UsageError, match="already closed"):
        resolve(left.context, conflict.id, right.site)
    with pytest.raises(NotFoundError, match="no conflict has the ID"):
        resolve(left.context, bytes(16), right.site)
    assert states(left) == ["resolved"]
    assert states(right) == ["open"]  # nothing was written, so the peer is unaware


@pytest.mark.parametrize("prefer", ["delete", "write"])
def test_a_row_conflict_is_resolved_by_a_delete_or_a_full_write(pair: tuple[Node, Node], prefer: str) -> None:
    left, right = pair
    left.write("n1", "Milk")
    link(left, right)
    right.write("n1", "Oat milk")
    right.time.now_ms += 1
    left.write("n1", None)
    link(left, right)
    (conflict,) = stored(right)
    resolve(right.context, conflict.id, left.site if prefer == "delete" else right.site)
    link(left, right)
    assert left.rows() == right.rows() == ({} if prefer == "delete" else {"n1": "Oat milk"})
    assert states(right) == ["resolved"]


def test_an_acknowledged_conflict_stays_closed_and_a_new_one_opens(pair: tuple[Node, Node]) -> None:
    left, right = pair
    left.write("n1", "Milk")
    right.time.now_ms += 1
    right.write("n1", "Oat milk")
    link(left, right)
    conflict = stored(left)[0]
    left.context.transact(lambda tx: acknowledge(tx, conflict))
    assert unresolved(left) == []
    left.lose(left.backup())  # the peer's stream restarts from the beginning
    link(left, right)
    assert states(left) == ["acknowledged"]
    left.write("n1", "a2")
    right.write("n1", "b2")
    link(left, right)
    assert states(left) == ["acknowledged", "open"]


def test_sequential_writes_through_a_relay_do_not_conflict(tmp_path: Path) -> None:
    left, middle, right = mesh(tmp_path, 3)
    wires = [Wire(left, middle), Wire(middle, right)]
    settle(wires)
    left.write("n1", "Milk")
    settle(wires)
    right.write("n1", "Oat milk")  # after seeing Milk
    settle(wires)
    assert stored(left) == stored(middle) == stored(right) == []
    for wire in wires:
        wire.cut()


def test_a_write_exported_in_a_bundle_gives_no_conflict(pair: tuple[Node, Node], tmp_path: Path) -> None:
    left, right = pair
    left.write("n1", "Milk")
    carry(left, right, tmp_path / "x.bundle")
    right.write("n1", "Oat milk")  # after seeing Milk
    link(left, right)
    assert stored(left) == stored(right) == []


def test_a_restored_copy_shows_its_own_last_write(pair: tuple[Node, Node]) -> None:
    left, right = pair
    copy = left.backup()
    left.write("n1", "a1")
    link(left, right)
    right.write("n1", "b1")
    link(left, right)
    left.write("n1", "a2")
    link(left, right)
    left.lose(copy)
    link(left, right)
    left.time.now_ms += 61_000
    link(left, right)
    assert left.rows() == right.rows() == {"n1": "a2"}


def test_a_write_sent_before_a_restore_gives_no_conflict(pair: tuple[Node, Node]) -> None:
    left, right = pair
    left.write("n1", "a1")
    copy = left.backup()  # no peer has the write yet
    link(left, right)
    right.time.now_ms += 1
    right.write("n1", "b1")  # after seeing our write
    left.lose(copy)
    left.time.now_ms += 61_000
    right.time.now_ms += 61_000
    link(left, right)
    assert left.rows() == right.rows() == {"n1": "b1"}
    assert unresolved(left) == []


@pytest.mark.parametrize("lost", [0, 1])
def test_a_write_bundled_before_a_restore_gives_no_conflict(pair: tuple[Node, Node], tmp_path: Path, lost: int) -> None:
    left, right = pair
    left.write("n1", "a1")
    copy = left.backup()
    for _ in range(lost):
        left.write("n0", "not in the copy")
    carry(left, right, tmp_path / "x.bundle")
    left.lose(copy)
    left.time.now_ms += 1
    left.write("n2", "a2")
    right.time.now_ms += 1
    right.write("n1", "b1")  # after seeing our write
    right.write("n2", "b2")  # without seeing our write
    link(left, right)
    assert unresolved(left) == [("title", "a2", "b2")]


def test_writes_to_a_private_table_never_conflict(pair: tuple[Node, Node]) -> None:
    left, _right = pair
    with left.context.transaction() as tx:
        change = LocalChange(*NOTES, {"id": "n1"}, {"title": "x"})
        write_changes(left.context, tx, [change])
    assert stored(left) == []
