"""The Settings page of a real node, in a real browser."""

from playwright.sync_api import expect
from support.dashboard import Served, look, overflows, violations, visiting
from support.separate import separate

from meshnode.home.config import SETTINGS
from meshnode.home.config_file import load_config


def test_saving_reports_what_applies_and_changes_only_edited_settings(browser, tmp_path):
    node, narrow = separate(tmp_path / "desk"), {"width": 360, "height": 800}
    with Served(node) as served, visiting(browser, served, viewport=narrow) as (page, watch):
        page.get_by_role("link", name="Settings", exact=True).click()
        expect(page.locator(".setting label").first).to_have_text("Device name")
        page.get_by_role("link", name="All settings").click()
        expect(page.locator(".setting label")).to_contain_text(list(SETTINGS))
        served.do(node.set_config({"max_links": 7}))  # after the page was loaded
        before = node.home.config_path.read_text()

        watch.expects_loss = True  # the browser logs the refused request
        page.get_by_label("Connect to other devices").uncheck()
        page.get_by_label("trusted_ssids").fill("Home, <b>Wi-Fi</b>\n\nOffice\n")
        page.get_by_label("replay_budget_days").fill("91")
        page.get_by_role("button", name="Save").click()
        expect(page.locator("#said")).to_contain_text("“Days of raw changes” must be 1 to 90")
        assert node.home.config_path.read_text() == before

        page.get_by_label("replay_budget_days").fill("30")
        page.get_by_role("button", name="Save").click()
        receipt, config = page.locator("#said"), node.home.config_path
        expect(receipt).to_be_in_viewport()
        view = served.do(node.config())
        expect(receipt.get_by_role("listitem")).to_have_text(
            [
                "Connect to other devices: restart meshnode to apply it.",
                "Trusted Wi-Fi networks: in effect now.",
                "Days of raw changes: in effect now.",
            ]
        )
        expect(receipt).not_to_contain_text(view.digest)
        assert list(load_config(config).trusted_ssids) == ["Home, <b>Wi-Fi</b>", "Office"]
        expect(page.get_by_label("max_links")).to_have_value("7")
        assert (load_config(config).enabled, load_config(config).max_links) == (False, 7)
        assert (violations(page), overflows(page)) == ([], False)

        page.get_by_label("Connect to other devices").check()
        page.get_by_label("database").fill("missing.db")
        page.get_by_role("button", name="Save").click()
        expect(receipt).to_contain_text("Connect to other devices: in effect now.")
        expect(receipt).to_contain_text("the node cannot start until then")


def test_saving_works_without_javascript(browser, tmp_path):
    node = separate(tmp_path / "desk")
    with Served(node) as served, visiting(browser, served, java_script_enabled=False) as (page, _):
        page.goto(f"{served.origin}/settings")
        page.get_by_label("Days of history").fill("90")
        page.get_by_label("Days of history").press("Enter")
        expect(page.get_by_role("listitem").first).to_have_text("Days of history: in effect now.")
        assert load_config(node.home.config_path).history_days == 90


def test_a_sync_folder_is_checked(browser, tmp_path):
    with Served(separate(tmp_path / "desk")) as served, visiting(browser, served) as (page, watch):
        page.goto(f"{served.origin}/settings")
        watch.expects_loss = True  # the browser logs the refused request
        for folder, where, text in (
            (tmp_path, "#said", "contains"),
            ("Dropbox", "#said", "enter a full path"),
            (f'"{tmp_path}/a/b"', "#folder-problem", f"{tmp_path}/a/b: it is missing; plug in its drive"),
        ):
            page.get_by_label("Sync folder").fill(str(folder))
            page.get_by_role("button", name="Save").click()
            expect(page.locator(where)).to_contain_text(text)
        assert violations(page) == []
        served.do(served.node.vouch("7a" * 32, name="phone"))
        page.goto(served.origin + "/")
        expect(page.locator("main")).to_contain_text("No changes travel through the sync folder")


def test_errors_and_the_restart_note_use_the_labels_of_settings(browser, tmp_path):
    node = separate(tmp_path / "desk")
    with Served(node) as served, visiting(browser, served) as (page, watch):
        page.goto(f"{served.origin}/settings")
        watch.expects_loss = True  # the browser logs the refused request
        page.get_by_label("Device name").fill("   ")
        page.get_by_role("button", name="Save").click()
        expect(page.locator("#said .note-bad")).to_have_text("“Device name” must not be only spaces")

        page.get_by_label("Device name").fill("desk")
        page.get_by_label("Days of history").fill("a week")
        page.get_by_role("button", name="Save").click()
        expect(page.locator("#said")).to_contain_text("“Days of history” must be a number")
        look(page, "settings-refused")

        served.do(node.set_config({"fetch_history": False}))
        page.locator("#restart").get_by_role("link", name="Fetch history").click()
        expect(page.get_by_label("Fetch history")).to_be_in_viewport()
        look(page, "all-settings")
