"""Under random scope changes, watermarks never pass skipped events and eventually catch up (SSP/1 §14.2)."""

import tempfile
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.pair import Wire, mesh, settle

from meshnode.model.hlc import Hlc
from meshnode.model.scope import Scope
from meshnode.store.log.watermarks import all_watermarks
from meshnode.sync.sender import WATERMARKS_MS

pytestmark = pytest.mark.slow

SCOPES = (Scope(), Scope(("*.*", "!main.notes")))
STEPS = st.one_of(st.integers(0, 30), st.just(1_000))
ROUNDS = st.tuples(st.integers(0, 1), st.integers(0, 2), STEPS, st.integers(0, 3_000))


class Pair:
    """A writer, and a receiver whose scope changes."""

    def __init__(self, folder: Path) -> None:
        self.author, self.receiver = mesh(folder, 2)
        self.written: dict[Hlc, bytes] = {}
        self.wire = Wire(self.author, self.receiver)

    def go_round(self, scope: int, writes: int, steps: int, ms: int) -> None:
        for _ in range(writes):
            event = self.author.write(f"row {len(self.written)}", "x")  # a covering set would omit an overwritten one
            self.written[event.hlc] = event.data
        self.set_scope(SCOPES[scope])
        self.take_steps(steps)
        self.pass_time(ms)

    def set_scope(self, scope: Scope) -> None:
        self.receiver.crash()  # a scope change needs a new connection
        self.receiver.scope = scope
        self.wire = Wire(self.author, self.receiver)

    def take_steps(self, count: int) -> None:
        for turn in range(count):
            possible = self.wire.steps()
            if not possible:
                return
            possible[turn * count % len(possible)]()
            self.nothing_is_claimed_that_is_not_there()

    def pass_time(self, ms: int) -> None:
        self.author.time.now_ms += ms
        for end in (self.wire.left, self.wire.right):
            end.timer()

    def come_to_rest(self) -> None:
        self.set_scope(SCOPES[0])
        for _ in range(3):
            settle([self.wire])
            self.pass_time(WATERMARKS_MS)
        settle([self.wire])

    def claimed(self) -> Hlc | None:
        with self.receiver.context.transaction() as tx:
            return {each.site: each.hlc for each in all_watermarks(tx)}.get(self.author.site)

    def nothing_is_claimed_that_is_not_there(self) -> None:
        claimed = self.claimed()
        if claimed is not None:
            due = {data for hlc, data in self.written.items() if hlc <= claimed}
            assert due <= self.receiver.events()


@settings(max_examples=40, deadline=None, derandomize=True)
@given(st.lists(ROUNDS, min_size=2, max_size=6))
def test_no_watermark_passes_events_that_a_narrower_scope_skipped(rounds: list[tuple[int, int, int, int]]) -> None:
    with tempfile.TemporaryDirectory() as folder:
        pair = Pair(Path(folder))
        for each in rounds:
            pair.go_round(*each)
            pair.nothing_is_claimed_that_is_not_there()
        pair.come_to_rest()
        pair.nothing_is_claimed_that_is_not_there()
        assert pair.claimed() == max(pair.written, default=None)
        for node in (pair.author, pair.receiver):
            node.context.db.close()
