"""Capture the dashboard of a real five-node mesh on loopback: `python tests/docs/screenshot.py [FOLDER]`."""

import os
import sys
import tempfile
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from playwright.sync_api import sync_playwright

sys.path.insert(0, str(Path(__file__).parents[1]))

from support.cookbook import ROWS, SCHEMA, execute
from support.dashboard import Served, chromium, visiting
from support.desktop import user_environment

from meshnode import BlockingNode, Node

IMAGES = Path(__file__).parents[2] / "docs" / "images"
LOOPBACK = {"listen": "127.0.0.1", "mdns_enabled": False}
PEERS = ("lap", "nas", "studio", "tablet")
APPLICATIONS = (".mozilla/firefox/k3x9.default/places.sqlite", ".local/share/Anki2/User 1/collection.anki2")
DIARY = "CREATE TABLE entry (text); INSERT INTO entry VALUES ('Monday'), ('Snow all day'), ('Skating'), ('Thaw')"
DIARY_EDITS = ("UPDATE entry SET text = 'Snow until noon' WHERE rowid = 2", "DELETE FROM entry WHERE rowid > 1")


@dataclass
class Note:
    id: str
    title: str = ""


def capture(target: Path) -> None:
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        desk = stack.enter_context(Served(Node.open(folder / "desk", name="desk", **LOOPBACK)))
        notes = desk.do(desk.node.table("notes", Note).create(key="id"))
        desk.do(notes.upsert(*(Note(f"n{number}", "Milk") for number in range(240))))
        execute(folder / "cookbook.db", SCHEMA, ROWS)
        desk.do(desk.node.adopt_file(folder / "cookbook.db", whole=False, schema="cookbook"))
        peers = {}
        for name in PEERS:
            invite = desk.do(desk.node.invite()).invite
            peer = stack.enter_context(BlockingNode.open(folder / name, name=name, invite=invite, **LOOPBACK))
            peer.table("notes", Note).create(key="id")
            peers[name] = peer
            peer.wait_synced("desk")
            execute(folder / f"{name}.db", SCHEMA)
            peer.adopt_file(folder / f"{name}.db", whole=False, schema="cookbook", existing="replace")
            desk.do(desk.node.wait_synced(name))
        # Follow the manual's advice, so that the page shows a healthy mesh.
        (folder / "desk" / "recovery.key").rename(folder / "recovery.key")
        desk.do(desk.node.set_role("nas", "authority"))
        browser = stack.enter_context(chromium(stack.enter_context(sync_playwright())))
        with visiting(browser, desk, viewport={"width": 1280, "height": 530}) as (page, _):
            page.wait_for_timeout(5000)  # peers report their watermarks after a few idle seconds
            peer.close()  # show one device as offline, before dialing it fails
            page.wait_for_timeout(2000)
            page.screenshot(path=target / "dashboard.png")

            lap = peers["lap"]
            lap.set_online(False)
            lap.table("notes", Note).patch("n1", title="Oat milk")
            desk.do(notes.patch("n1", title="Whole milk"))
            lap.set_online(True)
            desk.do(desk.node.wait_synced("lap"))
            desk.do(notes.delete("n2"))
            for path, image, height in (("conflicts", "conflict.png", 700), ("activity", "activity.png", 446)):
                page.set_viewport_size({"width": 1280, "height": height})
                page.goto(f"{desk.origin}/{path}")
                page.wait_for_timeout(1000)
                page.screenshot(path=target / image)
            os.environ.update(user_environment(folder))  # list these applications, not the developer's
            for place in APPLICATIONS:
                (folder / place).parent.mkdir(parents=True)
                execute(folder / place, SCHEMA)
            page.set_viewport_size({"width": 1100, "height": 700})
            for path, part, image in (("databases", "#add", "add-database"), ("members", ".halves", "add-device")):
                page.goto(f"{desk.origin}/{path}")
                page.locator(part).first.screenshot(path=target / f"{image}.png")
            capture_timeline(page, desk, folder / "diary.db", target)


def capture_timeline(page, desk: Served, diary: Path, target: Path) -> None:
    execute(diary, DIARY)
    schema = desk.do(desk.node.adopt_file(diary, whole=True)).schema
    for edit in DIARY_EDITS:
        execute(diary, edit)
        desk.do(desk.node.wait(timeout_s=0))  # takes a version
    page.goto(f"{desk.origin}/activity?versions={schema}")
    page.locator("main .card").screenshot(path=target / "timeline.png")


if __name__ == "__main__":
    capture(Path(sys.argv[1]) if len(sys.argv) > 1 else IMAGES)
