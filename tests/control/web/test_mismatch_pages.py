"""The differences between devices' tables, in a real browser."""

from msgspec.structs import replace
from playwright.sync_api import expect
from support.dashboard import Served, overflows, violations, visiting
from support.nodes import KEY, loopback
from support.table_mesh import devices

from meshnode import Node


async def differing_homes(folder):
    async with devices(folder) as mesh:
        desk, lap = await mesh.start("desk", automatic=False), await mesh.start("lap", automatic=False)
        await desk.add_table("notes", KEY, {"title": "TEXT"})
        await lap.add_table("notes", KEY, {"titel": "TEXT", "<i>due": "TEXT"})
        await mesh.sync()


def test_mismatches_name_the_device_table_and_column(browser, tmp_path):
    with Served(Node(tmp_path / "other", config=loopback())) as loop:  # the browser occupies this thread's loop
        loop.do(differing_homes(tmp_path))
    desk = Node(tmp_path / "desk", config=replace(loopback(name="desk"), auto_create_tables=False))
    with Served(desk) as served, visiting(browser, served, viewport={"width": 360, "height": 900}) as (page, _):
        expect(page.get_by_role("list", name="Needs attention")).to_contain_text(
            "table 'notes': this device has column 'title' and lap has 'titel'"
        )
        page.goto(served.origin + "/tables")
        card = page.get_by_role("region", name="Mismatches")
        expect(card).to_contain_text("lap has column '<i>due' and this device does not")
        expect(card).to_contain_text("table alter notes --rename-column title=titel")
        assert page.locator("main i").count() == 0
        assert not overflows(page)
        assert violations(page) == []
