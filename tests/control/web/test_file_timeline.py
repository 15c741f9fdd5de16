"""The timeline of a whole file, and going back in it, in a real browser."""

import pytest
from playwright.sync_api import expect
from support.dashboard import Served, look, violations, visiting
from support.nodes import loopback
from support.waiting import wait_until
from support.whole_files import BALLAST, execute, query

from meshnode import Node

DIARY = """CREATE TABLE entry(text);
    INSERT INTO entry VALUES ('New year'), ('Snow all day'), ('Skating on the canal'), ('Thaw');"""


class Diary:
    def __init__(self, served, path):
        self.served, self.node, self.path = served, served.node, path

    def adopt(self):
        self.served.do(self.node.adopt_file(self.path, whole=True))

    def save(self, script):
        execute(self.path, script)
        self.served.do(self.node._runtime.sync_whole_files(20))

    def wait(self):
        assert self.served.do(self.node.wait(timeout_s=15)).complete

    @property
    def entries(self):
        return [text for (text,) in query(self.path, "SELECT text FROM entry")]


@pytest.fixture
def desk(tmp_path):
    with Served(Node(tmp_path / "desk", config=loopback(name="desk"))) as served:
        yield Diary(served, execute(tmp_path / "diary.db", DIARY))


@pytest.fixture
def lap(desk, tmp_path):
    with Served(Node(tmp_path / "lap", config=loopback(name="lap"))) as served:
        served.do(served.node.join(desk.served.do(desk.node.invite()).invite))
        yield Diary(served, tmp_path / "on-lap" / "diary.db")


def test_the_timeline_says_what_changed_and_its_newest_line_goes_back_one_version(browser, desk):
    desk.adopt()
    desk.save("INSERT INTO entry VALUES ('Dinner with <b>Ann')")
    desk.save("UPDATE entry SET text = 'Snow until noon' WHERE rowid = 2")
    desk.save("DELETE FROM entry WHERE rowid < 5")
    with visiting(browser, desk.served) as (page, _):
        page.goto(desk.served.origin + "/databases")
        look(page, "timeline-databases")
        page.get_by_role("link", name="Versions").click()
        expect(page.locator("h1")).to_have_text("Versions of diary.db")
        lines = page.locator("#activity tbody tr")
        expect(lines).to_contain_text(
            ["large removal 4 of 5 rows in 'entry'", "Snow all day → Snow until noon", "with <b>Ann", "first version"]
        )
        look(page, "timeline")
        assert violations(page) == []

        lines.last.get_by_role("link", name="Bring back").click()
        expect(page.locator("#preview tbody tr")).to_contain_text(["4 rows removed", "1 row changed", "1 row added"])
        look(page, "timeline-preview")
        assert violations(page) == []

        page.go_back()
        lines.first.get_by_role("link", name="Undo").click()
        expect(page.locator("#preview")).to_contain_text("4 rows added")
        page.get_by_role("button", name="Revert 1 file").click()
        expect(page.locator("#said")).to_contain_text("Reverted 1 file")
    assert desk.entries == ["New year", "Snow until noon", "Skating on the canal", "Thaw", "Dinner with <b>Ann"]


def test_a_large_file_is_compared_after_the_page_has_loaded(browser, desk):
    execute(desk.path, BALLAST.format(2100))
    desk.adopt()
    desk.save("INSERT INTO entry VALUES ('First crocus')")
    with visiting(browser, desk.served) as (page, _):
        held = []
        page.route("**/activity/changes*", lambda route: held.append(route), times=1)
        page.goto(desk.served.origin + "/activity")
        lines = page.locator("#activity tbody tr")
        expect(lines.first).to_contain_text("At least 1 row added")
        expect(page.get_by_role("progressbar", name="Comparing")).to_be_visible()
        look(page, "timeline-comparing")
        held.pop().continue_()
        expect(lines.first).to_contain_text("added: First crocus")

        desk.save("UPDATE entry SET text = 'Mud' WHERE text = 'Thaw'")
        expect(lines).to_contain_text(["Thaw → Mud", "added: First crocus", "first version"])


def test_a_decided_conflict_is_listed_and_its_losing_side_is_marked(browser, desk, lap):
    desk.adopt()
    lap.adopt()
    lap.wait()
    lap.served.do(lap.node.set_online(False))
    desk.save("INSERT INTO entry VALUES ('From the desk')")
    lap.save("INSERT INTO entry VALUES ('On the train')")
    lap.served.do(lap.node.set_online(True))
    with visiting(browser, lap.served) as (page, _):
        page.goto(lap.served.origin + "/conflicts")
        page.get_by_role("button", name="Keep the version from desk").click()
        expect(page.get_by_text("No unresolved conflicts")).to_be_visible()
        page.get_by_role("link", name="Include resolved").click()
        expect(page.locator(".case")).to_contain_text("The version from desk was chosen on lap")
        expect(page.get_by_role("group", name="Changed on lap, and not chosen")).to_contain_text("On the train")
        look(page, "timeline-decided")

        page.goto(lap.served.origin + "/activity")
        lost = page.locator("#activity tbody tr", has_text="lost a conflict")
        expect(lost).to_contain_text("added: On the train")
        look(page, "timeline-lost")
        lost.get_by_role("link", name="Bring back").click()
        page.get_by_role("button", name="Revert 1 file").click()
        expect(page.locator("#said")).to_contain_text("Reverted 1 file")
    wait_until(lambda: "On the train" in lap.entries)
