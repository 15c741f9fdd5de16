"""In a fully connected mesh, delayed offers do not delay `wait` (protocol §14.5)."""

from pathlib import Path

import pytest
from support.nodes import PATIENCE_S, TABLE, until
from support.quic_mesh import counted, full_mesh, muted

from meshnode.sync import send_window


@pytest.fixture(autouse=True)
def no_offer_becomes_due(monkeypatch):
    monkeypatch.setattr(send_window, "OFFER_WAIT_MS", 3_600_000)


@pytest.mark.slow
async def test_wait_returns_as_soon_as_all_members_are_in_sync(tmp_path: Path) -> None:
    async with full_mesh(tmp_path, 3) as nodes:
        for node in nodes:
            assert (await node.wait(timeout_s=PATIENCE_S)).complete
        with counted() as carried:
            await nodes[0].put(TABLE, {"id": "n"}, {"title": "x"})
            for node in nodes:
                assert (await node.wait(timeout_s=PATIENCE_S)).complete

            async def asked_each_other() -> bool:
                return carried().frames["offer"] >= 1

            await until(nodes[1], asked_each_other)  # a progress report may end the wait first
            assert carried().frames["batch"] == 2, "once to each"
        assert len({view.digest for node in nodes for view in await node.digest()}) == 1


@pytest.mark.slow
async def test_delayed_offers_are_counted_separately_from_missing_events(tmp_path: Path) -> None:
    async with full_mesh(tmp_path, 3) as nodes:
        for node in nodes:
            assert (await node.wait(timeout_s=PATIENCE_S)).complete
        author = (await nodes[0].status()).site

        async def waits() -> bool:
            views = {view.site: view for node in nodes[1:] for view in await node.peers() if view.site != author}
            return {(view.behind, view.unconfirmed) for view in views.values()} == {(0, 1)}

        with muted(nodes[1:]):  # the next watermarks or progress report would confirm the event
            await nodes[0].put(TABLE, {"id": "n"}, {"title": "x"})
            await until(nodes[1], waits)
