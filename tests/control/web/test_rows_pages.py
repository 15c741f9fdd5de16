"""The table and row pages in a real browser: paging, live updates, and hostile or large values."""

import re
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
from playwright.sync_api import Browser, Page, expect
from support.dashboard import MeshInMemory, Served, overflows, violations, visiting
from support.nodes import loopback

from meshnode import Node
from meshnode.api.times import local_text, parse_time
from meshnode.api.views.common import RowChange
from meshnode.control.web import live
from meshnode.control.web.display.texts import absolute, exact_time
from meshnode.control.web.display.values import CLEARED, UNMATERIALIZED, cells_of, display_value, key_of, key_token
from meshnode.control.web.pages.rows import ROWS
from meshnode.errors import UsageError

_HEX = re.compile("^[0-9a-f]{64}$")
SCRIPT = "<script>document.title='owned'</script>"
HOSTILE = {
    "title": "<img src=x onerror=document.title='owned'>\u202egnihton\x00 javascript:alert(1)",
    "raw": b"\xff\xfe\x00" * 400,
}


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the refresh intervals."""
    monkeypatch.setattr(live, "TICK_S", 0.2)
    monkeypatch.setattr(live, "MIN_INTERVAL_S", 0.1)


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Served]:
    node = Node(Path(tmp_path_factory.mktemp("rows")) / "n", config=loopback(name="desk"))
    with Served(node) as found:
        columns = {"title": "TEXT", "done": "INTEGER", "raw": "BLOB"}
        found.do(node.add_table("notes", {"id": "TEXT"}, columns))
        rows = [RowChange(key={"id": f"n{at:03}"}, columns={"title": f"Milk {at}"}) for at in range(2 * ROWS + 20)]
        found.do(node.import_rows("notes", rows))
        found.do(node.remove("notes", {"id": "n001"}))
        found.do(node.put("notes", {"id": "n001"}, {"title": None}))
        found.do(node.add_table(SCRIPT, {"<b>id": "TEXT"}, {"<img src=x onerror=alert(1)>": "TEXT"}))
        found.do(node.put(SCRIPT, {"<b>id": SCRIPT}, {"<img src=x onerror=alert(1)>": "<svg onload=alert(1)>" * 99}))
        found.do(node.put("notes", {"id": SCRIPT}, HOSTILE))
        yield found


def go(page: Page, served: Served, path: str) -> None:
    page.goto(served.origin + path)
    page.wait_for_selector("h1")


def row(table: str, key: dict[str, Any]) -> str:
    return f"/tables/row?table={quote(table)}&key={quote(key_token(key))}"


def test_rows_are_paged_by_keyboard_and_found_by_key(browser: Browser, served: Served) -> None:
    with visiting(browser, served) as (page, _):
        first = page.locator("#rows tbody tr").first
        page.keyboard.press("g")
        page.keyboard.press("t")
        page.get_by_role("link", name="notes", exact=True).press("Enter")
        expect(page.locator("#rows tbody tr")).to_have_count(ROWS)
        expect(first).to_contain_text(SCRIPT)  # the longest key, but `<` sorts before `n`
        expect(page.locator("#pager-previous")).to_have_count(0)
        page.locator("#pager-next").press("Enter")
        expect(first).to_contain_text(f"n{ROWS - 1:03}")
        page.locator("#pager-next").press("Enter")
        expect(first).to_contain_text(f"n{2 * ROWS - 1:03}")
        expect(page.locator("#pager-next")).to_have_count(0)
        page.locator("#pager-previous").press("Enter")
        expect(first).to_contain_text(f"n{ROWS - 1:03}")
        page.get_by_role("textbox", name="id").fill("n077")
        page.get_by_role("textbox", name="id").press("Enter")
        expect(first).to_contain_text("n077")
        page.get_by_role("textbox", name="id").fill("n1")  # a missing key finds the next row in key order
        page.get_by_role("textbox", name="id").press("Enter")
        expect(first).to_contain_text("n100")


def test_the_first_screen_of_a_phone_shows_rows(browser: Browser, served: Served) -> None:
    with visiting(browser, served, viewport={"width": 360, "height": 640}) as (page, _):
        page.get_by_role("link", name="notes", exact=True).click()
        expect(page.get_by_role("link", name="n001", exact=True)).to_be_in_viewport()
        page.get_by_text("Find rows").click()
        expect(page.get_by_role("button", name="Filter")).to_be_in_viewport()


def test_writes_appear_without_a_reload(browser: Browser, served: Served) -> None:
    node = served.node
    with visiting(browser, served) as (page, _):
        go(page, served, "/tables/rows?table=notes")
        page.evaluate("window.stayed = true")
        served.do(node.put("notes", {"id": "n000"}, {"title": "Bread\nRye"}))
        expect(page.locator("#rows tbody")).to_contain_text("Bread")
        assert page.locator("#rows .value-text", has_text="Bread").inner_text() == "Bread\nRye"
        assert page.evaluate("window.stayed")
        page.get_by_role("link", name="n000", exact=True).click()
        expect(page.locator("#columns")).to_contain_text("Bread")
        served.do(node.put("notes", {"id": "n000"}, {"title": "Butter\r\nSalt"}))
        expect(page.locator("#columns")).to_contain_text("Butter")
        assert page.locator("#columns .value-text").inner_text() == "Butter\nSalt"
        expect(page.locator("#columns .site").first).to_contain_text("desk")


def test_a_null_a_cleared_column_and_one_never_written_look_different(browser: Browser, served: Served) -> None:
    with visiting(browser, served) as (page, _):
        go(page, served, row("notes", {"id": "n001"}))
        cells = page.locator("#columns tbody tr")
        expect(cells.nth(0)).to_contain_text("null")
        expect(cells.nth(0)).to_contain_text("written")
        expect(cells.nth(1)).to_contain_text("cleared")
        go(page, served, row("notes", {"id": "n002"}))
        expect(page.locator("#columns .nothing-unmaterialized")).to_have_count(2)
        expect(page.locator("#columns code[title]").first).to_have_attribute("title", _HEX)
        named = str(page.locator("#columns code[title]").first.get_attribute("title"))
        page.locator("#columns a", has=page.locator("code[title]")).first.press("Enter")
        page.wait_for_url("**/events/one?position=*")
        expect(page.locator("dd code", has_text=named)).to_be_visible()
        assert page.request.get(f"{served.origin}/events/named?id={named}&ms=1").status == 404


def test_rows_are_sorted_filtered_and_exported(browser: Browser, served: Served) -> None:
    served.do(served.node.add_table("stock", {"id": "INTEGER"}, {'the "name"': "TEXT", "count": "INTEGER"}))
    names = {1: "=1+1", 2: "100% 'Rye'"}
    rows = [RowChange(key={"id": at}, columns={'the "name"': names.get(at, "Milk"), "count": at}) for at in range(60)]
    served.do(served.node.import_rows("stock", rows))
    with visiting(browser, served) as (page, _):
        go(page, served, "/tables/rows?table=stock")
        keys, form = page.locator("#rows td.row-key"), page.locator("#filter")
        for order in ("ascending", "descending"):
            page.get_by_role("link", name="count").click()
            expect(page.get_by_role("columnheader", name="count")).to_have_attribute("aria-sort", order)
        page.locator("#pager-next").click()
        expect(keys).to_have_text([str(at) for at in range(9, -1, -1)])
        form.get_by_label("Value").fill("% 'rye")
        form.get_by_label("Value").press("Enter")
        expect(keys).to_have_text(["2"])
        form.get_by_label("Where").select_option("count")
        form.get_by_label("Comparison").select_option("is at most")
        form.get_by_label("Value").fill("3")
        form.get_by_label("Value").press("Enter")
        expect(keys).to_have_text(["3", "2", "1", "0"])
        selected = page.request.get(page.locator("#export a").first.evaluate("link => link.href"))
        assert [line.partition(",")[0] for line in selected.text().splitlines()[1:]] == ["3", "2", "1", "0"]
        form.get_by_label("As of").fill("teatime")
        form.get_by_label("As of").press("Enter")
        expect(page.locator("main").get_by_role("alert")).to_contain_text("invalid time")
        page.get_by_text("Export", exact=True).click()
        with page.expect_download() as started:
            page.get_by_role("link", name="CSV").click()
        lines = started.value.path().read_text(encoding="utf-8-sig").splitlines()
        assert (started.value.suggested_filename, len(lines), lines[2]) == ("stock.csv", 61, '1,"\'=1+1",1')
        assert page.request.get(f"{served.origin}/tables/export?table=stock&format=exe").status == 400


def test_an_attachment_is_downloaded_and_never_displayed(browser: Browser, served: Served) -> None:
    node, content = served.node, SCRIPT.encode() * 40_000
    served.do(node.add_table("files", {"id": "TEXT"}, {"file": "TEXT"}))
    file = served.do(node.add_attachment(content, name="<b>é.html"))
    served.do(node.put("files", {"id": "f"}, {"file": str(file)}))
    with visiting(browser, served) as (page, _):
        go(page, served, "/tables/rows?table=files")
        with page.expect_download() as started:
            page.get_by_role("link", name="<b>é.html").click()
        assert started.value.suggested_filename.endswith("é.html")
        assert started.value.path().read_bytes() == content
        assert page.request.get(f"{served.origin}/tables/attachment?attachment=nonsense").status == 400


def test_a_deleted_row_is_found_and_restored_after_a_preview(browser: Browser, served: Served) -> None:
    node, key = served.node, {"id": "t1"}
    served.do(node.add_table("tasks", {"id": "TEXT"}, {"title": "TEXT"}))
    written_ms = served.do(node.put("tasks", key, {"title": SCRIPT})).hlc[0]
    while served.do(node.remove("tasks", key)).hlc[0] == written_ms:  # a revert cannot split a millisecond
        written_ms = served.do(node.put("tasks", key, {"title": SCRIPT})).hlc[0]
    with visiting(browser, served, viewport={"width": 360, "height": 900}) as (page, _):
        go(page, served, f"/tables/rows?table=tasks&at={written_ms}")
        page.get_by_role("link", name="t1").click()
        newest = page.locator("#history tbody tr").first
        expect(newest).to_contain_text(re.compile(f"desk.*delete.*{re.escape(SCRIPT)}", re.DOTALL))
        newest.get_by_role("link", name="Revert to before").click()
        expect(page.locator("#reverted")).to_contain_text(SCRIPT)
        assert (violations(page), overflows(page), served.do(node.get("tasks", key))) == ([], False, None)
        page.get_by_role("button", name="Revert 1 row").click()
        expect(page.locator("#said")).to_have_text("Reverted 1 row: 1 restored.")
        expect(page.locator("#preview")).to_have_count(0)
        assert served.do(node.get("tasks", key)).columns == {"title": SCRIPT}

        served.do(node.put("tasks", key, {"title": "a mistake"}))
        go(page, served, f"/tables/revert?table=tasks&to={written_ms}")
        served.do(node.put("tasks", key, {"title": "written after the preview"}))
        page.get_by_role("button", name="Revert 1 row").click()
        expect(page.locator("#said")).to_contain_text("Reverted 0 rows: 1 skipped.")
        assert served.do(node.get("tasks", key)).columns == {"title": "written after the preview"}


def test_the_activity_page_undoes_one_change_and_everything_since_a_time(browser: Browser, served: Served) -> None:
    node, key = served.node, {"id": "t1"}
    served.do(node.add_table("chores", {"id": "TEXT"}, {"title": "TEXT"}))
    written_ms = served.do(node.put("chores", key, {"title": SCRIPT})).hlc[0]
    with visiting(browser, served, viewport={"width": 360, "height": 900}) as (page, _):
        go(page, served, "/activity")
        served.do(node.remove("chores", key))
        newest = page.locator("#activity tbody tr").first
        expect(newest).to_contain_text(re.compile(f"desk.*deleted.*{re.escape(SCRIPT[:10])}", re.DOTALL))
        assert (violations(page), overflows(page)) == ([], False)
        newest.get_by_role("link", name="Undo").click()
        page.get_by_role("button", name="Revert 1 row").click()
        expect(page.get_by_text("Reverted 1 row: 1 restored.")).to_be_visible()

        served.do(node.put("chores", key, {"title": "a mistake"}))
        go(page, served, "/activity/undo")
        page.get_by_label("Back to").fill(str(written_ms))
        page.get_by_role("button", name="Preview").click()
        page.get_by_role("button", name="Revert 1 row").click()
        expect(page.get_by_text("Reverted 1 row: 1 updated.")).to_be_visible()
        assert served.do(node.get("chores", key)).columns == {"title": SCRIPT}


@pytest.fixture
def east_of_utc() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "IST-5:30")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.usefixtures("east_of_utc")
def test_days_and_times_of_day_are_local_in_commands_and_pages() -> None:
    now_ms = 1_700_000_000_000  # a Wednesday here, and still Tuesday in UTC
    for text, expected in {
        "yesterday": "03:43 IST on 14 Nov 2023",
        "Today": "00:00 IST on 15 Nov 2023",
        "yesterday 17:00": "17:00 IST on 14 Nov 2023",
        " yesterday,  at 5 PM": "17:00 IST on 14 Nov 2023",
        "today 12:30am": "00:30 IST on 15 Nov 2023",
        "2:15": "02:15 IST on 15 Nov 2023",
        "monday 9:00": "09:00 IST on 13 Nov 2023",
        "last wednesday": "03:43 IST on 8 Nov 2023",
        "last week": "03:43 IST on 8 Nov 2023",
    }.items():
        assert local_text(parse_time(text, now_ms)) == expected
    for text in ("yesterday 24:00", "13pm", "yesterday 5", "at", ",", "last", "tomorrow"):
        with pytest.raises(UsageError):
            parse_time(text, now_ms)


@pytest.mark.usefixtures("east_of_utc")
def test_typed_times_are_local_unless_they_name_an_offset() -> None:
    at_ms = 1_700_000_000_000
    local = absolute(at_ms)
    for text in (local, local[:19], "2023-11-14 18:43:20 UTC-3:30", "2023-11-14T22:13:20Z", str(at_ms), "1 min ago"):
        assert parse_time(text, at_ms + 60_000) == at_ms
    assert exact_time(at_ms + 7) == "2023-11-15 03:43:20.007 UTC+5:30"
    assert parse_time(exact_time(at_ms + 7), at_ms) == at_ms + 7


def test_digest_sync_and_class_actions_work(browser: Browser, served: Served) -> None:
    with visiting(browser, served) as (page, _):
        go(page, served, "/tables/rows?table=notes")
        page.get_by_role("button", name="Digest").press("Enter")
        expect(page.locator("#said code")).to_have_text(_HEX)
        page.get_by_role("button", name="Request sync").press("Enter")
        expect(page.locator("#said")).to_contain_text("no other devices to ask for notes")
        page.get_by_text("Change class").press("Enter")
        page.get_by_label("private").check()
        page.get_by_role("button", name="Apply").press("Enter")
        expect(page.locator("#said")).to_contain_text("notes is now private")
        expect(page.locator(".facts .badge")).to_have_text("private")
        assert violations(page) == []


@pytest.mark.parametrize(
    ("width", "scheme"), [(360, "dark"), pytest.param(1600, "light", marks=pytest.mark.full("variants"))]
)
def test_hostile_content_is_escaped_and_pages_pass_the_audit(
    browser: Browser, served: Served, width: int, scheme: str
) -> None:
    options = {"viewport": {"width": width, "height": 900}, "color_scheme": scheme}
    with visiting(browser, served, **options) as (page, _):
        table = f"/tables/rows?table={quote(SCRIPT)}"
        for path in ("/tables", table, row("notes", {"id": SCRIPT}), row(SCRIPT, {"<b>id": SCRIPT})):
            go(page, served, path)
            expect(page.locator("main")).to_contain_text(SCRIPT)
            for each in page.locator("main details.long").all():
                each.locator("summary").click()
            assert page.title() != "owned"
            assert page.locator("main script, main img, main b b, main [onload], main [onerror]").count() == 0
            assert not overflows(page)
            assert violations(page) == []
        go(page, served, row("notes", {"id": SCRIPT}))
        expect(page.locator("#columns")).to_contain_text("\\u202egnihton\\x00 javascript:alert(1)")
        expect(page.locator("#columns")).to_contain_text("1.2 KiB")
        assert page.locator('main a[href^="javascript"]').count() == 0


def test_large_values_are_truncated_and_downloadable(browser: Browser) -> None:
    node = MeshInMemory()
    values = {"text": "<b>x</b>\n" * 1_200_000, "raw": b"\xff" * 10_000_000}
    with Served(node) as served, visiting(browser, served) as (page, _):
        served.do(node.add_table("notes", {"id": "TEXT"}, {"text": "TEXT", "raw": "BLOB"}))
        served.do(node.put("notes", {"id": "x"}, values))
        go(page, served, "/tables/rows?table=notes")
        expect(page.locator("#rows")).to_contain_text("9.5 MiB")
        assert len(page.content()) < 20_000
        go(page, served, row("notes", {"id": "x"}))
        assert len(page.content()) < 500_000
        answer = page.request.get(
            served.origin + row("notes", {"id": "x"}).replace("/row?", "/value?") + "&column=text"
        )
        assert (answer.headers["content-type"], len(answer.body())) == ("text/plain; charset=utf-8", 10_800_000)
        assert answer.headers["x-content-type-options"] == "nosniff"
        answer = page.request.get(served.origin + row("notes", {"id": "x"}).replace("/row?", "/value?") + "&column=raw")
        assert answer.headers["content-disposition"] == 'attachment; filename="value.bin"'


def test_values_and_keys_are_formatted() -> None:
    assert cells_of(["a", "b", "c", "d"], {"a": 1, "b": None, "c": None}, ["c"]) == [
        display_value(1), display_value(None), CLEARED, UNMATERIALIZED,
    ]  # fmt: skip
    assert (display_value(b"\x00\xff").text, display_value(b"\x00\xff").large) == ("00ff", "2 bytes")
    assert display_value("").kind == "empty"
    assert (display_value(True).text, display_value(-0.0).text) == ("true", "-0.0")
    assert key_of(key_token({"a": 1, "b": b"\xff"})) == {"a": 1, "b": b"\xff"}
    with pytest.raises(UsageError, match="no `key`"):
        key_of("")
    for broken in ("[]", "{", '{"a": [1]}', '{"a": 1, "a": 2}'):
        with pytest.raises(UsageError):
            key_of(broken)
