"""Reading CSV, TSV, JSON and xlsx files. A bad row does not affect the others."""

import datetime
import io
import json
import uuid
from collections import namedtuple

import openpyxl
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshnode.api.views.common import ColumnView, TableView
from meshnode.api.views.table_files import ImportOptions
from meshnode.review.table_files import checked_file, json_rows, text_input
from meshnode.review.table_files.checked_file import CheckedFile, TableImportBuilder
from meshnode.review.table_files.records import UnreadableError

TABLE = TableView(
    table="notes",
    key=[ColumnView(name="id", type="TEXT")],
    columns=[
        ColumnView(name="title", type="TEXT"),
        ColumnView(name="n", type="INTEGER"),
        ColumnView(name="x", type="REAL"),
        ColumnView(name="raw", type="BLOB"),
        ColumnView(name="day", type="DATE"),
        ColumnView(name="sum", type="DECIMAL"),
    ],
)


ParsedRow = namedtuple("ParsedRow", "line row problem")


def check(data, name, **options):
    report = TableImportBuilder("notes")
    file = CheckedFile(io.BytesIO(data), name, TABLE, ImportOptions(**options), report)
    list(file.check())
    return [row for batch in file.batches() for row in batch], report.view(done=True)


def read(data, kind="csv", **options):
    rows, result = check(data, f"file.{kind}", **options)
    found = [ParsedRow(line, row, "") for line, row in rows]
    found += [ParsedRow(each.line, None, each.message) for each in result.problems]
    return sorted(found, key=lambda each: each.line)


def values(data, kind="csv", **options):
    found = read(data, kind, **options)
    assert all(each.row is not None for each in found), found
    return [{**each.row.key, **each.row.columns} for each in found]


def test_header_names_the_columns_in_any_order() -> None:
    assert values(b"n,id,title\n7,a,Milk\n") == [{"n": 7, "id": "a", "title": "Milk"}]


def test_tsv_is_split_on_tabs() -> None:
    assert values(b"id\ttitle\na\tb,c\n", "tsv") == [{"id": "a", "title": "b,c"}]


def test_byte_order_mark_is_stripped() -> None:
    assert values(b'\xef\xbb\xbf"id",title\na,b\n') == [{"id": "a", "title": "b"}]
    assert values(b'\xef\xbb\xbf{"id": "a"}\n', "jsonl") == [{"id": "a"}]


def test_quoting_keeps_delimiters_quotes_and_line_breaks_and_lines_are_counted() -> None:
    data = b'id,title\r\na,"x, ""y""\nz"\r\nb,\r\nc,1,2\r\n'
    found = read(data)
    assert [each.line for each in found] == [2, 4, 5]
    assert found[0].row is not None
    assert found[0].row.columns == {"title": 'x, "y"\nz'}
    assert found[2].problem == "3 fields, but the header has 2"


def test_empty_cells_become_empty_text_or_null_and_blank_lines_are_skipped() -> None:
    assert values(b"id,title,n,x,raw\n\na,,,,\n\n") == [{"id": "a", "title": "", "n": None, "x": None, "raw": None}]


def test_cells_take_the_type_of_their_column() -> None:
    assert values(b"id,title,n,x,raw\n1,007,-5,1e3,00ff\n") == [
        {"id": "1", "title": "007", "n": -5, "x": 1000.0, "raw": b"\x00\xff"}
    ]


@pytest.mark.parametrize(
    ("row", "says"),
    [
        (b"a,t,1.5", "takes an integer"),
        (b"a,t,9223372036854775808", "64-bit"),
        (b"a,t,1_000", "takes an integer"),
        (b"a,t", "2 fields, but the header has 3"),
        (b'a,"t" x,1', "invalid quoting"),
    ],
)
def test_a_bad_row_is_reported_with_its_line_and_skipped(row: bytes, says: str) -> None:
    found = read(b"id,title,n\nfirst,t,1\n" + row + b"\nlast,t,2\n", encoding="utf-8")
    assert [each.row is None for each in found] == [False, True, False]
    assert says in found[1].problem
    assert found[1].line == 3


@pytest.mark.parametrize("data", [b'id,title\na,b\nc,"d\ne,f\n', b'id\ttitle\na\tb\nc\t"d\ne\t"f" g\n'])
def test_a_quote_that_takes_in_later_rows_refuses_the_file(data) -> None:
    with pytest.raises(UnreadableError, match="quoted field begins here") as caught:
        read(data)
    assert caught.value.line == 3


@pytest.mark.parametrize(
    ("data", "line", "says"),
    [
        (b"", 1, "empty"),
        (b"id,titel\n", 1, "'titel' is not a column of notes"),
        (b"title\n", 1, "key column 'id'"),
        (b"id,id\n", 1, "twice"),
        (b'"id\n', 1, "header"),
    ],
)
def test_a_file_without_a_usable_header_is_one_error(data: bytes, line: int, says: str) -> None:
    with pytest.raises(UnreadableError, match=says) as caught:
        read(data)
    assert caught.value.line == line


def test_utf16_is_detected_and_read_with_an_explicit_encoding() -> None:
    data = "\ufeffid,title\na,ü\n".encode("utf-16-le")
    assert values(data) == [{"id": "a", "title": "ü"}]
    assert values("id,title\na,ü\n".encode("utf-16"), encoding="utf-16") == [{"id": "a", "title": "ü"}]


def test_explicit_encodings_are_supported() -> None:
    assert values("id,title\na,ü\n".encode("latin-1"), encoding="latin-1") == [{"id": "a", "title": "ü"}]


def test_an_oversized_row_refuses_the_file(monkeypatch: pytest.MonkeyPatch) -> None:
    big = b"x" * 1_000_000
    assert values(b"id,title\na," + big + b"\n")[0]["title"] == big.decode()
    monkeypatch.setattr(text_input, "LINE_CHARACTERS", 1000)
    for kind, data in (("csv", b"id,title\na,%s\n"), ("jsonl", b'{"id": "a"}\n{"id": "%s"}'), ("json", b'[\n"%s"]')):
        with pytest.raises(UnreadableError, match="more than 1000 characters") as caught:
            read(data % big, kind)
        assert caught.value.line == 2


def test_jsonl_keys_name_the_columns_and_null_clears() -> None:
    data = b'{"id": "a", "n": null, "raw": {"$bytes": "00ff"}, "title": "\\u00fc"}\n\n{"id": "b", "x": 1.0}\n'
    assert values(data, "jsonl") == [
        {"id": "a", "n": None, "raw": b"\x00\xff", "title": "ü"},
        {"id": "b", "x": 1.0},
    ]


@pytest.mark.parametrize(
    ("line", "says"),
    [
        (b"{", "invalid JSON"),
        (b"[1]", "not a JSON object"),
        (b'{"id": "a", "id": "b"}', "twice"),
        (b'{"title": "a"}', "key column 'id'"),
        (b'{"id": null}', "key column 'id'"),
        (b'{"id": true}', "treats 1.0 and true as 1"),
        (b'{"id": 1.5}', "treats 1.0 and true as 1"),
        (b'{"id": "a", "n": 9223372036854775808}', "64-bit"),
        (b'{"id": "a", "x": 1e999}', "too large"),
        (b'{"id": "a", "x": NaN}', "NaN"),
        (b'{"id": "a", "title": [1]}', "array"),
        (b'{"id": "a", "title": {"b": 1}}', "object"),
        (b'{"id": "a", "title": "\\ud800"}', "Unicode"),
        (b'{"id": "a", "title": {"$bytes": "0"}}', "hex"),
        (b"[" * 100_000, "nested"),
        (b'{"id": "a", "n": ' + b"1" * 5000 + b"}", "invalid JSON"),
    ],
)
def test_a_bad_object_is_reported_with_its_line_and_skipped(line: bytes, says: str) -> None:
    found = read(b'{"id": "first"}\n' + line + b'\n{"id": "last"}\n', "jsonl", encoding="utf-8")
    assert [each.row is None for each in found] == [False, True, False]
    assert says in found[1].problem
    assert found[1].line == 2


@pytest.mark.parametrize(
    ("name", "data"),
    [
        ("a.TSV", b"id\ttitle\na\tb\n"),
        ("zone1970.tab", b"id\ttitle\na\tb\n"),
        ("a.json", b'{"id": "a", "title": "b"}\n'),
        ("-", b'\xef\xbb\xbf\n {"id": "a", "title": "b"}'),
        ("-", b'[\n {"id": "a", "title": "b"}]'),
        ("-", b"id,title\na,b"),
    ],
)
def test_format_is_detected_from_the_name_or_first_character(name, data):
    [(_, row)], _ = check(data, name)
    assert (row.key, row.columns) == ({"id": "a"}, {"title": "b"})


@settings(max_examples=60, derandomize=True, deadline=None)
@given(st.binary(max_size=300), st.sampled_from(["csv", "tsv", "jsonl"]))
def test_arbitrary_bytes_raise_only_unreadable_error(data: bytes, kind: str) -> None:
    try:
        found = read((b"" if kind == "jsonl" else b"id\n") + data, kind)
    except UnreadableError:
        return
    assert all((each.row is None) == bool(each.problem) for each in found)


PEOPLE = [{"id": "a", "title": "Müller", "n": 1}, {"id": "b", "title": "x y", "n": 1200}]
PLAIN = "id,title,n\na,Müller,1\nb,x y,1200\n"


@pytest.mark.parametrize(
    "text",
    [
        *(PLAIN.replace(",", delimiter) for delimiter in (";", "\t", "|", ", ", " | ")),
        *(PLAIN.replace("\n", end) for end in ("\r", "\r\n", "\r\r\n", ",\n", "\n,,\n \n")),
        "sep=;\n" + PLAIN.replace(",", ";"),
        "Stock, March\nID,17\n\n" + PLAIN,
        PLAIN.replace("id,title,n", " ID ,Title ,N"),
        PLAIN.replace("\nb", "\n\ufeffid,title,n\nb"),
        PLAIN.replace(",1\n", ",TRUE\n").replace("1200", "1200.0"),
        PLAIN.replace("1200", "1 200") + "\x1a",
        '"id", "title", "n"\n"a", "Müller", "1"\n"b", "x y", "1,200.00"\n',
        json.dumps(PEOPLE, indent=2),
        json.dumps({"count": 2, "data": PEOPLE}, indent=2),
        "".join(json.dumps(row, indent=2) for row in PEOPLE),
        '{"ID": "a", "Title": "Müller", "n": 1.0}\n{"id": "b", "title": "x y", "n": "1200"}',
    ],
)
def test_ordinary_layouts_give_the_same_rows(text):
    assert repr(values(text.encode(), "txt")) == repr(PEOPLE)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_unicode_encodings_are_detected(encoding):
    assert values(PLAIN.encode(encoding)) == values(json.dumps(PEOPLE).encode(encoding), "json") == PEOPLE


@pytest.mark.parametrize(
    ("data", "line", "flag", "options", "rows"),
    [
        (b"id,title\na,x\nb,\xfc\n", 3, "--encoding", {"encoding": "cp1252"}, [["a", "x"], ["b", "ü"]]),
        (b'id,x\na,"1,5"\nb,1.234\n', 2, "--decimal", {"decimal": ","}, [["a", 1.5], ["b", 1234.0]]),
        (b"id\tx\na\t1.200\n", 2, "--decimal", {"decimal": ","}, [["a", 1200.0]]),
        (b"id,n\na,1\nb,NA\n", 3, "--null 'NA'", {"null": ["NA"]}, [["a", 1], ["b", None]]),
        (b"id,sum\na,1\nb,NA\n", 3, "--mixed-types", {"mixed_types": True}, [["a", 1], ["b", "NA"]]),
        (b'{"id": "a", "n": "n/a"}', 1, "--null 'n/a'", {"null": ["n/a"]}, [["a", None]]),
        (b"id,day\na,1/3/2024\n", 2, "--mixed-types", {"mixed_types": True}, [["a", "1/3/2024"]]),
        (b"id,day\na,45352\n", 2, "--mixed-types", {"mixed_types": True}, [["a", 45352]]),
        (b"id,n\na,1\na,2\n", 3, "line 2.*--allow-duplicates", {"allow_duplicates": True}, [["a", 1], ["a", 2]]),
        (b"id,title\na,'=1+1\n", 2, "--unescape", {"unescape": True}, [["a", "=1+1"]]),
        (b"id,title\na,'=1+1\n", 2, "--keep-apostrophes", {"keep_apostrophes": True}, [["a", "'=1+1"]]),
        (b"id,n\n'Total,1\n", 2, "--unescape", {"unescape": True}, [["Total", 1]]),
        (b'{"id": "a"}\n{"id": "b", "m": 1}', 2, "--ignore-unknown", {"ignore_unknown": True}, [["a"], ["b"]]),
        (b'"id","n"\n"a","1"\n"Source: the shop",""\n', 3, "--footer", {"footer": "skip"}, [["a", 1]]),
        (b"n,id\n1,a\n1,Total 2024\n", 3, "--footer", {"footer": "skip"}, [["a", 1]]),
        (b"id;x\na;1.234\n", 2, "--decimal", {"decimal": "."}, [["a", 1.234]]),
        (b"id,n\na,1.000\n", 2, "--decimal", {"decimal": ","}, [["a", 1000]]),
        (b'id,x\na,"1,200"\n', 2, "--decimal", {"decimal": "."}, [["a", 1200]]),
        (b"id,n,extra\na,1,x\n", 1, "--ignore-unknown", {"ignore_unknown": True}, [["a", 1]]),
        (b",id,n\n0,a,1\n", 2, "--ignore-unknown", {"ignore_unknown": True}, [["a", 1]]),
        (b'{"id": "a", "extra": 1}', 1, "--ignore-unknown", {"ignore_unknown": True}, [["a"]]),
        (b"Code,n\na,1\n", 1, "--rename", {"rename": {"code": "id"}}, [["a", 1]]),
        (b"id:n\na:1\n", 1, "--delimiter", {"delimiter": ":"}, [["a", 1]]),
        (b"id,n\na,1\nTotal,1\n", 3, "--footer", {"footer": "skip"}, [["a", 1]]),
        (b"id,n\na,1\nTotal,1\n", 3, "--footer", {"footer": "keep"}, [["a", 1], ["Total", 1]]),
        (b"id,n\na,1\n\nSource: the shop,\n", 4, "--footer", {"footer": "skip"}, [["a", 1]]),
    ],
)
def test_an_ambiguous_file_is_one_error_that_names_the_flag(data, line, flag, options, rows):
    with pytest.raises(UnreadableError, match=flag) as caught:
        read(data, "txt")
    assert caught.value.line == line
    assert [list(row.values()) for row in values(data, "txt", **options)] == rows


def test_one_certain_decimal_point_decides_for_its_column():
    assert [row["x"] for row in values(b"id;x\na;1.234\nb;0.5\nc;(3)\n")] == [1.234, 0.5, -3.0]


def test_a_number_that_contradicts_the_first_rows_refuses_the_file(monkeypatch):
    monkeypatch.setattr(checked_file, "MARK_ROWS", 1)
    with pytest.raises(UnreadableError, match=r"'2\.5'.*--decimal"):
        read(b"id;x\na;1,5\nb;2.5\n")


def test_a_byte_order_mark_overrides_the_encoding_option():
    assert values(PLAIN.encode("utf-8-sig"), encoding="cp1252") == PEOPLE


@pytest.mark.parametrize(("encoding", "end"), [("cp1252", "\r\n"), ("cp850", "\r\n"), ("mac-roman", "\r")])
def test_a_legacy_code_page_is_refused_with_its_line(encoding, end):
    data = end.join(["id;title", *(f"{number};plain" for number in range(3000)), "last;Müller"]).encode(encoding)
    with pytest.raises(UnreadableError, match=f"not UTF-8.*--encoding.*{encoding}") as caught:
        read(data)
    assert caught.value.line == 3002
    assert values(data, encoding=encoding)[-1]["title"] == "Müller"


@pytest.mark.parametrize(
    ("text", "encoding"),
    [
        ('id,title,n,x\r\na,"Müller, A.","1,200",1.5\r\nb,,TRUE,"1,234.50"\r\n', "utf-8-sig"),
        ("id;title;n;x\r\na;Müller, A.;1.200;1,5\r\nb;;WAHR;1.234,50\r\n", "utf-8-sig"),
        ("id;title;n;x\r\na;Müller, A.;1\u202f200;1,500\r\nb;;VRAI;1\u00a0234,50\r\n", "utf-8-sig"),
        ("id;title;n;x\r\na;Müller, A.;1’200;1.5\r\nb;;WAHR;1’234.50\r\n", "utf-8-sig"),
        ('id\ttitle\tn\tx\r\na\t"Müller, A."\t"1,200"\t1.5\r\nb\t\tTRUE\t"1,234.50"\r\n', "utf-16"),
        ("id\ttitle\tn\tx\r\na\tMüller, A.\t1.200\t1,5\r\nb\t\tWAHR\t1.234,50\r\n", "utf-16"),
    ],
)
def test_text_files_that_excel_saves_need_no_flags(text, encoding):
    rows = [{"id": "a", "title": "Müller, A.", "n": 1200, "x": 1.5}, {"id": "b", "title": "", "n": 1, "x": 1234.5}]
    assert repr(values(text.encode(encoding), "txt")) == repr(rows)
    assert repr(new_rows(text.encode(encoding), key=["id"])) == repr(rows)


@pytest.mark.parametrize("kind", ["prn", "slk", "dif", "xml", "xlsb", "ods"])
def test_the_other_forms_that_excel_saves_are_refused_by_name(kind):
    with pytest.raises(UnreadableError, match=f"{kind} files cannot be read"):
        read(b"id\na\n", kind)


def test_quotes_in_unquoted_tsv_are_text():
    found = values(b'id\ttitle\na\t"Big" Al\nb\t5" nail\nc\tx\n', "tsv")
    assert [row["title"] for row in found] == ['"Big" Al', '5" nail', "x"]


def test_a_row_with_an_empty_key_is_skipped_and_allowed_duplicates_are_counted():
    rows, result = check(b"id,n\n,1\na,2\na,3\n", "a.csv", allow_duplicates=True)
    assert (len(rows), result.refused, result.duplicates) == (2, 1, 1)
    assert "empty" in result.problems[0].message


@pytest.mark.parametrize("value", ["many", 1.5])
def test_json_values_must_fit_an_integer_column(value):
    data = json.dumps({"id": "a", "n": value}).encode()
    assert "column 'n' takes an integer" in read(data, "jsonl")[0].problem
    assert values(data, "jsonl", mixed_types=True) == [{"id": "a", "n": value}]


def test_mixed_types_keeps_a_json_string_that_looks_like_a_number():
    assert values(b'{"id": "a", "x": "1,5"}', "jsonl", mixed_types=True) == [{"id": "a", "x": "1,5"}]


def test_a_json_array_is_read_across_buffer_boundaries(monkeypatch):
    rows = [{"id": f"r{number}", "title": "é\n" * number, "x": -1.5e-9, "n": None} for number in range(30)]
    monkeypatch.setattr(json_rows, "PIECE_CHARACTERS", 7)
    data = json.dumps(rows, indent=1).encode()
    assert values(data, "json") == rows
    assert read(data, "json")[1].line == 8
    with pytest.raises(UnreadableError, match="invalid JSON"):
        read(data[:-2], "json")


def workbook(**sheets):
    book, data = openpyxl.Workbook(), io.BytesIO()
    for name, rows in sheets.items():
        sheet = book.create_sheet(name)
        for row in rows:
            sheet.append(row)
    book.save(data)
    return data.getvalue()


def test_worksheet_cells_are_converted_and_unusable_ones_refused():
    rows = [["Stock"], [], ["ID", "Title", "n"], [7, datetime.date(2024, 3, 1), True], ["b"]]
    found = read(workbook(data=[*rows, ["c", "#N/A"], ["d", "=1+1"]]), "xlsx")
    assert [{**each.row.key, **each.row.columns} for each in found[:2]] == [
        {"id": "7", "title": "2024-03-01", "n": 1},
        {"id": "b", "title": "", "n": None},
    ]
    assert ("#N/A" in found[2].problem, "no stored result" in found[3].problem, found[3].line) == (True, True, 7)


def test_several_fitting_worksheets_need_a_choice():
    data = workbook(one=[["id"], ["a"]], two=[["id"], ["b"]])
    with pytest.raises(UnreadableError, match="--sheet"):
        read(data, "xlsx")
    assert values(data, "xlsx", sheet="two") == [{"id": "b"}]
    with pytest.raises(UnreadableError, match="cannot read the workbook"):
        read(data[:200], "xlsx")


MIXED = "id,title,n,x,raw\na, é ,1,2,00ff\nb,,-0,1.50,\n,no key,1,1,\nc,'t,1e3,(3),\nd,t,007,1e-3,\n".encode()


@pytest.mark.parametrize("kept_bytes", [0, 200])
def test_a_file_too_large_to_keep_gives_the_same_rows(monkeypatch, kept_bytes):
    kept = check(MIXED, "file.csv")
    monkeypatch.setattr(checked_file, "KEPT_BYTES", kept_bytes)
    assert repr(check(MIXED, "file.csv")) == repr(kept)
    assert len(kept[0]) > 2


def test_only_the_rows_that_were_checked_are_written(monkeypatch):
    def check_and_shorten():
        content = io.BytesIO(b"id,n\na,1\nb,2\n")
        file = CheckedFile(content, "file.csv", TABLE, ImportOptions(), TableImportBuilder("notes"))
        list(file.check())
        content.truncate(9)
        return [row.key["id"] for batch in file.batches() for _, row in batch]

    assert check_and_shorten() == ["a", "b"]
    monkeypatch.setattr(checked_file, "KEPT_BYTES", 0)
    with pytest.raises(UnreadableError, match="changed during the import"):
        check_and_shorten()


def new_rows(data, name="file", **options):
    report = TableImportBuilder("new")
    file = CheckedFile(io.BytesIO(data), name, None, ImportOptions(create=True, **options), report)
    list(file.check())
    assert report.refused == 0
    return [row.key | row.columns for batch in file.batches() for _, row in batch]


def created(cells, **options):
    """Return the values of a new table's column."""
    data = "id;value\n" + "".join(f"r{number};{cell}\n" for number, cell in enumerate(cells))
    return [row["value"] for row in new_rows(data.encode(), key=["id"], **options)]


@pytest.mark.parametrize(
    ("cells", "numbers"),
    [
        (["-12,75", "+40,50"], [-12.75, 40.5]),
        (["+40", "+0,50", "+1.200,00"], [40.0, 0.5, 1200.0]),
        (["1 200,50", "12,75-"], [1200.5, -12.75]),
        (["(3.50)", "+4"], [-3.5, 4.0]),
        (["+40", "(3)", "", "9007199254740993"], [40, -3, None, 2**53 + 1]),
    ],
)
def test_amounts_make_a_column_of_numbers(cells, numbers) -> None:
    assert repr(created(cells)) == repr(numbers)


@pytest.mark.parametrize(
    "cells",
    [
        ["01234", "55555", "66666"],
        ["1" * 20, "1", "2"],
        ["9007199254740993", "0.5"],
        ["12345678901234567.89", "1"],
        ["12", "14", "12a"],
        ["12e5", "1234"],
        ["+15550100", "555 010 100", "5550101"],
        ["Anna", "Bob", "42", "NA"],
        ["NA", "-"],
        ["01.03.2024", "3/1/2024"],
        ["5 kg", "$HOME", "costs $5 a day"],
    ],
)
def test_values_that_a_number_would_change_stay_text(cells) -> None:
    assert created(cells) == cells


@pytest.mark.parametrize("stray", ["NA", "n/a", "-", "#DIV/0!", "unknown", "<5"])
def test_text_among_numbers_needs_a_choice(stray) -> None:
    cells = ["950", stray, "1200"]
    with pytest.raises(UnreadableError, match=r"among numbers: pass --null.*--mixed-types.*--text 'value'") as caught:
        created(cells)
    assert caught.value.line == 3
    assert created(cells, null=[stray]) == [950, None, 1200]
    assert created(cells, mixed_types=True) == [950, stray, 1200]
    assert created(cells, text=["Value"]) == cells


@pytest.mark.parametrize("data", [b'"id","n"\n"a",NA\n"b",NA\n"c",1\n', b'[{"id": 1, "n": "NA"}, {"id": 2, "n": 1}]'])
def test_a_placeholder_needs_a_choice_however_few_the_numbers(data) -> None:
    with pytest.raises(UnreadableError, match="--null 'NA'"):
        new_rows(data, key=["id"])


@pytest.mark.parametrize("cell", ["$300.00", "-$1,936.75", "($16.25)", "1.234,50\u00a0€", "R$ 5", "12 kr", "₹5-"])
def test_amounts_with_a_currency_need_a_choice(cell) -> None:
    with pytest.raises(UnreadableError, match=r"remove the currency.*--text 'value'"):
        created([cell])
    assert created([cell], text=["value"]) == [cell]


@pytest.mark.parametrize("cells", [["1,200", "950"], ["1.200", "950"], ["1.5", "2,5"], ["192.168.100.200"]])
def test_a_new_column_without_a_certain_decimal_mark_needs_a_choice(cells) -> None:
    with pytest.raises(UnreadableError, match="pass --decimal comma"):
        created(cells)


def test_a_point_in_another_column_does_not_decide_in_a_file_with_semicolons():
    with pytest.raises(UnreadableError, match=r"'1\.200'.*--decimal"):
        new_rows(b"day;amount\n24.12;1.200\n")


def test_a_key_is_an_integer_only_if_every_value_is_one():
    assert [row["id"] for row in new_rows(b"id\n1.0\n2\n", key=["id"])] == [1, 2]
    assert [row["id"] for row in new_rows(b"id\n1.1\n1.10\n2\nNA\n", key=["id"])] == ["1.1", "1.10", "2", "NA"]


@pytest.mark.parametrize(
    "data",
    [
        b"id,n\n7,1.5\n7,1.5\n",
        b"Stock, March\n\nid;n\n7;1,5\n7;1,5\n",
        b'{"rows": [{"id": 7, "n": 1.5}, {"id": 7, "n": 1.5}]}',
        workbook(notes=[["About this file"]], data=[["Stock"], ["id", "n"], [7, 1.5], [7, 1.5]]),
    ],
    ids=["csv", "title", "json", "xlsx"],
)
def test_equal_rows_get_different_keys_without_a_key_column(data):
    rows = new_rows(data)
    first, second = (uuid.UUID(row.pop("row_uuid")) for row in rows)
    assert (first < second, first.version) == (True, 7)
    assert rows == [{"id": 7, "n": 1.5}] * 2


@pytest.mark.parametrize(
    ("data", "says"),
    [
        (b"Anna,5\nBob,6\n", "may be a row"),
        (b"Made by,Anna\nname,n,x\nBob,6,7\n", "--header"),
        (b"name\na\nb\nc\nd\nDoe, Jane\n", "--header"),
        (b"name,n\na,1\nb,2\n,3\n", "--footer"),
    ],
)
def test_a_doubtful_header_or_last_row_is_refused_without_a_key_column(data, says):
    with pytest.raises(UnreadableError, match=says):
        new_rows(data)


@pytest.mark.parametrize(
    ("data", "header", "columns"),
    [
        (b"Account:;DE12\nDate;Text;Amount\n1.1.2024;a;1,50\n2.1.2024;b;2,50\n", 2, ["Date", "Text", "Amount"]),
        (b'"Balance:";"1,5"\n""\n"Date";"Text";"Amount"\n"1.1.24";"a";"-12,5"\n', 3, ["Date", "Text", "Amount"]),
        (b"Account,Current,\n,,\nDate,Text,Amount\n01/01/2024,a,1.50\n", 3, ["Date", "Text", "Amount"]),
        (b"Stock\nitem, place\nMilk, fridge\n", 2, ["item", "place"]),
    ],
)
def test_a_header_that_no_known_name_confirms_needs_its_line(data, header, columns):
    with pytest.raises(UnreadableError, match="--header LINE"):
        surveyed(data)
    assert list(surveyed(data, header=header)) == columns


def test_a_list_with_commas_keeps_its_first_rows():
    data = b"name\nOne, A\nTwo, B\n"
    with pytest.raises(UnreadableError, match="--delimiter tab"):
        surveyed(data)
    assert surveyed(data, delimiter="\t") == {"name": "TEXT"}


def test_two_spellings_of_a_number_are_not_fused():
    data = b"version,name\n3.1,a\n3.10,b\n"
    with pytest.raises(UnreadableError, match=r"3\.1 and 3\.10"):
        surveyed(data)
    assert surveyed(data, text=["version"])["version"] == "TEXT"
    assert surveyed(data, decimal=".")["version"] == "REAL"


def test_dialing_codes_stay_text():
    data = b"country,area,change\n+49,(617),+40\n+1,(212),-3\n"
    assert surveyed(data) == {"country": "TEXT", "area": "TEXT", "change": "INTEGER"}


def test_a_column_without_a_name_can_be_named_or_is_reported():
    assert surveyed(b",n\nx,1\n,2\ny,3\n", rename={"": "index"}, header=1) == {"index": "TEXT", "n": "INTEGER"}
    _, result = check(b",id\n0,a\n", "file.csv", ignore_unknown=True)
    assert ["was left out" in each.message for each in result.warnings] == [True]


def surveyed(data, **options):
    """Return the types of the columns that `--create` gives a file without a key."""
    report = TableImportBuilder("new")
    file = CheckedFile(io.BytesIO(data), "file.csv", None, ImportOptions(create=True, **options), report)
    list(file.check())
    return {each.name: each.type for each in file.table.columns}
