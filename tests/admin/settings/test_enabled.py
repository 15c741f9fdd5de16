"""The `enabled` setting: durable, applied at the next start, and no network while it is false."""

import socket

import pytest

from meshnode import Node, UsageError
from meshnode.testing import LocalMesh


@pytest.mark.slow
async def test_a_disabled_node_stays_off_the_network_and_catches_up_later():
    async with LocalMesh("desk", "lap") as mesh:
        desk, lap = mesh
        await lap.add_table("notes", {"id": "TEXT"}, {"title": "TEXT"})
        receipt = await lap.set_config({"enabled": False})
        assert (receipt.restart_required, receipt.reloaded) == (("enabled",), True)
        assert (await lap.status()).online

        lap = await mesh.restart(lap)
        status = await lap.status()
        assert (status.enabled, status.online, status.restart_required) == (False, False, [])
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as free:
            free.bind(("127.0.0.1", status.port))
        (finding,) = (await lap.doctor(["links"])).findings
        assert "disabled" in finding.found
        await lap.put("notes", {"id": "n1"}, {"title": "Milk"})
        assert "disabled" in (await lap.wait(timeout_s=0)).reason

        assert (await lap.set_config({"enabled": True})).restart_required == ("enabled",)
        for refused in (lambda: lap.set_online(True), lap.invite):
            with pytest.raises(UsageError, match="config set enabled true"):
                await refused()
        await mesh.restart(lap)
        await mesh.wait_synced()
        assert (await desk.get("notes", {"id": "n1"})).columns == {"title": "Milk"}


async def test_a_disabled_node_does_not_join(tmp_path):
    async with LocalMesh("desk") as (desk,):
        invite = (await desk.invite()).invite
        with pytest.raises(UsageError, match="disabled"):
            await Node.open(tmp_path / "new", invite=invite, enabled=False).__aenter__()
        async with Node.open(tmp_path / "used", enabled=False) as used:
            with pytest.raises(UsageError, match="disabled"):
                await used.join(invite)
        assert len(await desk.members()) == 1
