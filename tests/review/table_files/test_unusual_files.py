"""Files that are easy to misread, or that take far more memory than their size."""

import io
import json
import re
import zipfile

import openpyxl
import pytest

from meshnode.api import json_values
from meshnode.api.views.common import ColumnView, TableView
from meshnode.api.views.table_files import ImportOptions
from meshnode.review.table_files import text_input
from meshnode.review.table_files.checked_file import CheckedFile, TableImportBuilder
from meshnode.review.table_files.columns import folded
from meshnode.review.table_files.records import UnreadableError

TABLE = TableView(table="t", key=[ColumnView(name="id", type="TEXT")], columns=[ColumnView(name="v", type="TEXT")])
MAIN = "http://schemas.openxmlformats.org/spreadsheetml/2006/main"
TRANSITIONAL = r"schemas.openxmlformats.org/(spreadsheetml|officeDocument)/2006"
STRINGS = "application/vnd.openxmlformats-officedocument.spreadsheetml.sharedStrings+xml"


def read(data, **options):
    report = TableImportBuilder("t")
    file = CheckedFile(io.BytesIO(data), "file", TABLE, ImportOptions(**options), report)
    list(file.check())
    return [row.columns["v"] for batch in file.batches() for _, row in batch], report.view(done=True)


def workbook(cells, *, text="", layout="", format_id=14, strict=False):
    """Return a workbook with one row: a key and `cells`. Shared string 2 is `text`, and style 1 has `format_id`."""
    book, saved, changed = openpyxl.Workbook(), io.BytesIO(), io.BytesIO()
    book.active["A1"].number_format = "mm-dd-yy"
    book.save(saved)
    with zipfile.ZipFile(saved) as archive:
        parts = {name: archive.read(name).decode() for name in archive.namelist()}
    rows = f'<row><c t="s"><v>0</v></c><c t="s"><v>1</v></c></row><row><c><v>1</v></c>{cells}</row>'
    parts["xl/worksheets/sheet1.xml"] = f'<worksheet xmlns="{MAIN}"><sheetData>{rows}</sheetData>{layout}</worksheet>'
    strings = "".join(f"<si><t>{each}</t></si>" for each in ("id", "v", text))
    parts["xl/sharedStrings.xml"] = f'<sst xmlns="{MAIN}">{strings}</sst>'
    parts["xl/styles.xml"] = parts["xl/styles.xml"].replace('numFmtId="14"', f'numFmtId="{format_id}"')
    entry = f'<Override PartName="/xl/sharedStrings.xml" ContentType="{STRINGS}"/></Types>'
    with zipfile.ZipFile(changed, "w") as archive:
        for name, content in parts.items():
            xml = re.sub(TRANSITIONAL, r"purl.oclc.org/ooxml/\1", content) if strict else content
            archive.writestr(name, xml.replace("</Types>", entry))
    return changed.getvalue()


@pytest.mark.parametrize(("stored", "text"), [("a_x005F_x0020_b", "a_x0020_b"), ("ax005F_b_x0020_c", "ax005F_b c")])
def test_shared_text_is_unescaped_once(stored, text):
    assert read(workbook('<c t="s"><v>2</v></c>', text=stored))[0] == [text]


@pytest.mark.parametrize(
    ("format_id", "number", "text"),
    [(31, 45000, "2023-03-15"), (58, 45000, "2023-03-15"), (32, 0.5, "12:00:00"), (79, 1.5, "36:00:00"), (59, 7, "7")],
)
def test_east_asian_and_thai_formats(format_id, number, text):
    assert read(workbook(f'<c s="1"><v>{number}</v></c>', format_id=format_id))[0] == [text]


@pytest.mark.parametrize(
    ("stored", "text"),
    [("2023-03-15", "2023-03-15"), ("2023-03-15T12:29:59.99999979", "2023-03-15 12:30:00"), ("08:00:00", "08:00:00")],
)
def test_a_strict_workbook_is_read(stored, text):
    assert read(workbook(f'<c s="1" t="d"><v>{stored}</v></c>', strict=True))[0] == [text]


def merged(rows, *ranges):
    book, file = openpyxl.Workbook(), io.BytesIO()
    for row in rows:
        book.active.append(row)
    for cells in ranges:
        book.active.merge_cells(cells)
    book.save(file)
    return file.getvalue()


def test_merged_cells_among_the_rows_need_a_choice():
    data = merged([("id", "v"), (1, "fruit"), (2,), (3,), (4,), (5, "salt")], "B2:B4")
    with pytest.raises(UnreadableError, match=r"B2 is merged.*--merged fill"):
        read(data)
    assert read(data, merged="fill")[0] == ["fruit", "fruit", "fruit", "", "salt"]
    assert read(data, merged="empty")[0] == ["fruit", "", "", "", "salt"]


def test_a_merged_title_or_skipped_note_needs_no_choice():
    data = merged([("Stock",), ("id", "v"), (1, "salt"), ("Source: the shop",)], "A1:B1", "A4:B4")
    assert read(data, footer="skip")[0] == ["salt"]


def test_an_error_cell_can_stand_for_null():
    assert read(workbook('<c t="e"><v>#N/A</v></c>'), null=["#N/A"])[0] == [None]


def test_a_placeholder_is_not_the_result_of_a_formula():
    rows, result = read(workbook("<c><f>1+1</f><v>0</v></c>"))
    assert rows == []
    assert "B2 has no stored result" in result.problems[0].message
    assert read(workbook("<c><f>1+1</f><v>2</v></c>"))[0] == ["2"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("build", "limit"),
    [
        (lambda: workbook("<c/>" * 20_000), "16384 cells"),
        (lambda: workbook(f'<c x="{"x" * 6_000_000}"/>'), "one XML tag"),
        (lambda: workbook(f"<c>{'<v/>' * 510_000}</c>"), "elements in one row"),
        (lambda: workbook(f'<c t="str"><v>{"x" * 36_000_000}</v></c>'), "32 MiB in one row"),
        (lambda: workbook('<c t="s"><v>2</v></c>' * 400, text="x" * 100_000), "32 MiB"),
        (lambda: workbook("", layout="<x/>" * 510_000), "layout"),
        (lambda: workbook('</row><row r="1048577">'), "1048576 rows"),
    ],
)
def test_a_workbook_beyond_a_limit_is_refused(build, limit):
    with pytest.raises(UnreadableError, match=limit):
        read(build())


def test_only_commas_between_cells_count_towards_the_limit():
    commas = "," * 20_000
    data = f'id,v\na,"{commas}""\n{commas}"\n'
    assert read(data.encode())[0] == [f'{commas}"\n{commas}']
    with pytest.raises(UnreadableError, match="16384 cells"):
        read(f'{data}b"{commas}\n'.encode())


def test_only_json_items_outside_strings_count_towards_the_limit(monkeypatch):
    monkeypatch.setattr(json_values, "JSON_ITEMS", 10)
    text = '",[{\\' * 20
    rows, result = read("\n".join(json.dumps({"id": "\\", "v": each}) for each in (text, [[]] * 20)).encode())
    assert rows == [text]
    assert "more than 10 items" in result.problems[0].message


@pytest.mark.parametrize(
    "note", ["Source: census", "* estimated", "People who moved are counted,\ntwice.", "Notes:,\nSee above", "注：概数"]
)
def test_a_note_directly_below_the_data_needs_a_choice(note):
    data = f"id,v\na,1\n{note},\n".encode()
    with pytest.raises(UnreadableError, match="--footer"):
        read(data)
    assert read(data, footer="skip")[0] == ["1"]


@pytest.mark.parametrize("data", [b"id,v\na,1\nParis,\n", b'"id","v"\n"a","1"\n"Note: an exported key",\n'])
def test_a_last_row_with_only_a_key_is_data(data):
    rows, result = read(data)
    assert (len(rows), result.warnings) == (2, [])


def test_a_huge_cell_is_not_folded_as_a_column_name():
    cell = "A b" * 10_000
    assert folded(cell) is cell


def saved(rows, number_format="General"):
    book, file = openpyxl.Workbook(), io.BytesIO()
    for row in rows:
        book.active.append(row)
    book.active["B2"].number_format = number_format
    book.save(file)
    return file.getvalue()


@pytest.mark.parametrize(
    ("code", "number", "text"),
    [
        *((code, 45000, "2023-03-15") for code in ('[$-411]ggge"年"', "aaaa", "bbbb", "[$-th-TH]d mmm")),
        *((code, 5, "5") for code in ("0*s", "Standard", "0.00 USD", "0.0E+00", "G/標準")),
        ("[mm]:ss.00", 83.45 / 86400, "0:01:23.450"),
    ],
)
def test_custom_number_formats(code, number, text):
    assert read(saved([("id", "v"), (1, number)], code))[0] == [text]


def test_escapes_belong_to_one_run_and_can_form_a_pair():
    runs = "<r><t>a_x00</t></r><r><t>20__xD83D__xDE00_</t></r><rPh><t>guide</t></rPh>"
    assert read(workbook(f'<c t="inlineStr"><is>{runs}</is></c>'))[0] == ["a_x0020_😀"]


def test_no_cell_of_an_uncalculated_array_formula_is_imported():
    below = "".join(f"</row><row><c><v>{key}</v></c><c><v>0</v></c>" for key in (2, 3))
    with pytest.raises(UnreadableError, match="array formula in B2 has no stored result"):
        read(workbook(f'<c><f t="array" ref="B2:B3">A2:A3</f><v>0</v></c>{below}'))


def test_an_uncalculated_formula_is_not_a_column_name():
    with pytest.raises(UnreadableError, match="column 2 has values but no name"):
        read(saved([("id", "=A1"), (1, 2)]))


def test_a_row_out_of_order_is_not_dropped():
    with pytest.raises(UnreadableError, match="row 2 is out of order"):
        read(workbook('</row><row r="2"><c><v>2</v></c>'))


def test_a_link_below_a_note_is_part_of_it():
    with pytest.raises(UnreadableError, match=r"Source.*--footer"):
        read(b"id,v\na,1\nSource: census,\nhttps://example.org,\n")


@pytest.mark.parametrize("note", ["Source:,Census", "Source: census, 2020", "Source:ONS,", "Notes,\nRounded,"])
def test_a_labelled_last_row_needs_a_choice(note):
    with pytest.raises(UnreadableError, match="--footer") as caught:
        read(f"id,v\na,1\n{note}\n".encode())
    assert caught.value.line == 3


def test_the_lines_of_an_oversized_cell_do_not_become_rows(monkeypatch):
    monkeypatch.setattr(text_input, "LINE_CHARACTERS", 1000)
    with pytest.raises(UnreadableError, match="quotes are closed"):
        read(b'id,v\na,"' + b"b,c\n" * 300 + b'"\n')


@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_lines_are_counted_through_a_cell_with_very_many(end):
    rows, result = read(end.join(["id,v", 'a,"', *['""'] * 50_000, '"', "b,1,2", "c,3"]).encode())
    assert rows == [end + f'"{end}' * 50_000, "3"]
    assert [each.line for each in result.problems] == [50_004]


@pytest.mark.parametrize(
    ("last_rows", "kept", "skipped_from"),
    [
        ([("Checked",), (None, "by the shop on Monday")], [], [4]),
        ([("Checked by:", "Anna"), (None, "Monday")], [], [4]),
        ([("salt",), (), ("Source: the shop",)], [""], [6]),
        ([("sea salt",), ("Total", 7)], [""], [5]),
        ([("salt", "none")], ["none"], []),
    ],
)
def test_loose_notes_are_skipped_and_sparse_rows_kept(last_rows, kept, skipped_from):
    rows, result = read(saved([("id", "v"), ("tea", 3), ("jam", 4), *last_rows]), footer="skip")
    assert rows[2:] == kept
    assert [each.line for each in result.warnings] == skipped_from
