"""The filters of a table's page, on a real node with columns of every affinity."""

import sqlite3
from contextlib import closing

import pytest
from playwright.sync_api import expect
from support.dashboard import Served, look, visiting
from support.nodes import loopback

from meshnode import Node
from meshnode.api.views.common import RowChange
from meshnode.control.web.pages.rows import ROWS, selection_of
from meshnode.errors import UsageError
from meshnode.runtime.storage import wall_ms

TYPES = {"untyped": "", "text": "TEXT", "whole": "INTEGER", "real": "REAL", "date": "DATE", "blob": "BLOB"}
VALUES = [
    *(9, 42, "42", 90.5, 100, "95", 1911),
    *("1911-05-02", "1999-06-01", "1999-06-01T17:30:00Z", "2005-01-01 08:00:00"),
    *("Émile", "E\u0301mile Zola", "ΟΔΟΣ", "a*[b]?", "zebra", "", None),
]


@pytest.fixture(scope="module")
def served(tmp_path_factory):
    folder = tmp_path_factory.mktemp("filters")
    with closing(sqlite3.connect(folder / "app.db")) as db, db:
        db.execute(f"CREATE TABLE cells (id TEXT PRIMARY KEY, {', '.join(map(' '.join, TYPES.items()))})")
        db.executemany("INSERT INTO cells VALUES (?, ?, ?, ?, ?, ?, ?)", [(repr(each), *[each] * 6) for each in VALUES])
    with Served(Node(folder / "node", config=loopback(name="desk"))) as served:
        served.do(served.node.adopt_file(folder / "app.db", whole=False))
        yield served


async def matches(node, table, **query):
    (view,) = (each for each in await node.tables() if each.table == table)
    selection = selection_of(view, query, wall_ms() + 1000)
    pages = node.find_rows(table, where=selection.where, params=selection.params, at_ms=selection.at_ms)
    return {row.key["id"] async for page in pages for row in page.rows}


@pytest.mark.parametrize(
    ("test", "text", "expected"),
    [
        ("equals", "42", [42, "42"]),
        ("equals", "42 ", [42, "42"]),
        ("equals", "90.50", [90.5]),
        ("equals", " émile ", ["Émile"]),
        ("equals", "émile", ["Émile"]),
        ("equals", "1999", ["1999-06-01", "1999-06-01T17:30:00Z"]),
        ("equals", "1999-06-01 17:30", ["1999-06-01T17:30:00Z"]),
        ("is at least", "90", [90.5, 100, "95", 1911]),
        ("is at least", " 1999 ", ["1999-06-01", "1999-06-01T17:30:00Z", "2005-01-01 08:00:00"]),
        ("is at least", "1999-06-01 12:00", ["1999-06-01T17:30:00Z", "2005-01-01 08:00:00"]),
        ("is at least", "1999-06-01T17:30:00Z", ["1999-06-01T17:30:00Z", "2005-01-01 08:00:00"]),
        ("is at most", "42", [9, 42, "42"]),
        ("is at most", "1999-06-01", [1911, "1911-05-02", "1999-06-01", "1999-06-01T17:30:00Z"]),
        ("is at least", "Z", ["zebra", "Émile", "ΟΔΟΣ"]),
        ("is at most", "Apr 2000", ["a*[b]?"]),
        ("contains", "zebra ", ["zebra"]),
        ("contains", "émile", ["Émile", "E\u0301mile Zola"]),
        ("contains", "οδος", ["ΟΔΟΣ"]),
        ("contains", "*[B]?", ["a*[b]?"]),
        ("contains", "?", ["a*[b]?"]),
        ("contains", "42", [42, "42"]),
        ("is empty", "", ["", None]),
    ],
)
@pytest.mark.parametrize("at", ["", "0 seconds ago"])
def test_a_filter_gives_the_same_rows_in_every_type_of_column(served, test, text, expected, at):
    for column in TYPES:
        if (column, text) in (("text", "90.50"), ("real", "1999-06-01")):
            continue  # text is equal only to the same text, and 1911.0 is not a year
        found = served.do(matches(served.node, "cells", column=column, test=test, text=text, at=at))
        assert found == set(map(repr, expected)), column


@pytest.mark.parametrize("text", ["1/1/2020", "31.12.1999", "2020-1-5", "99,5", "1 000"])
@pytest.mark.parametrize("test", ["is at least", "is at most"])
def test_a_number_or_date_in_another_notation_is_not_compared_as_text(served, test, text):
    with pytest.raises(UsageError, match="such as 2020-01-31"):
        served.do(matches(served.node, "cells", test=test, text=text))


def test_text_that_looks_like_a_number_is_equal_only_to_the_same_text(served):
    served.do(served.node.add_table("codes", {"id": "TEXT"}, {"n": "TEXT"}))
    served.do(
        served.node.import_rows("codes", [RowChange(key={"id": each}, columns={"n": ""}) for each in ("7", "007")])
    )
    assert served.do(matches(served.node, "codes", test="equals", text="7")) == {"7"}


def test_every_column_of_a_wide_table_is_searched(served):
    served.do(served.node.add_table("wide", {"id": "TEXT"}, {f"c{at}": "TEXT" for at in range(256)}))
    served.do(served.node.put("wide", {"id": "a"}, {"c255": "1999-06-01"}))
    assert served.do(matches(served.node, "wide", test="equals", text="1999")) == {"a"}


def test_the_page_counts_the_matches_and_its_links_keep_the_filter(browser, served):
    served.do(served.node.add_table("people", {"id": "INTEGER"}, {"name": "TEXT"}))
    rows = [RowChange(key={"id": at}, columns={"name": "Émile" if at % 2 else "Ada"}) for at in range(2 * ROWS + 6)]
    served.do(served.node.import_rows("people", rows))
    with visiting(browser, served) as (page, _):
        page.goto(served.origin + "/tables/rows?table=people")
        page.get_by_label("Value").fill("émile")
        page.get_by_label("Value").press("Enter")
        expect(page.locator("#matches")).to_have_text("53 rows match")
        expect(page.get_by_role("button", name="Jump to key")).to_have_count(0)  # it would drop the filter
        look(page, "filtered-rows")

        page.locator("#pager-next").click()
        page.get_by_role("link", name="103", exact=True).click()
        page.locator(".crumb").get_by_role("link", name="people").click()
        expect(page.get_by_label("Value")).to_have_value("émile")
        expect(page.locator("#rows td.row-key")).to_have_text(["101", "103", "105"])
        served.do(served.node.remove("people", {"id": 1}))
        expect(page.locator("#matches")).to_have_text("52 rows match")

        page.get_by_label("As of").fill(str(wall_ms()))
        page.get_by_label("Value").fill("ada")
        page.get_by_label("Value").press("Enter")
        expect(page.locator("#matches")).to_have_text("53 rows match")
