"""A mistake in a profile is refused with its line and a suggestion."""

import pytest
from support.working_copies import devices

from meshnode.app_files.adoption.profiles import catalog
from meshnode.errors import NotFoundError, UsageError
from meshnode.limits import PROFILE_BYTES
from meshnode.model.profiles import Ids, Profile

SCHEMA = """
CREATE TABLE albums (id INTEGER PRIMARY KEY, title TEXT);
CREATE TABLE songs (name TEXT PRIMARY KEY, album INTEGER, plays INTEGER);
CREATE TABLE pairs (a, b, PRIMARY KEY (a, b));
"""


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('name = "x"|acess = "live"', "line 2: there is no key 'acess' here: did you mean 'access'"),
        ('access = "when_closed"', "line 1: .* did you mean 'when-closed'"),
        ('[tables.a]|access = "live"', "line 2: .* above the first"),
        ("local = true", r"line 1: .* below a line such as \[tables"),
        ('[tables.a]|local = true||[tables.b]|local = "yes"|', "line 5: 'local' must be true or false"),
        ('[tables.a]|key = "id"', "line 2: 'key' must be a list"),
        ('[tables.a]|unique = [|{ columns = ["x"] },|{ on_clash = "merge" },|]', "line 4: .* needs the key 'columns'"),
        ('[tables.a.merge]|x = "sum"|y = "add"|z = "sum"', "line 3: .* use one of 'text', 'sum'"),
        ('[tables.a]|local_columns = ["x"]|merge.x = "sum"', "line 3: 'x' does not sync"),
        ('|[tables."*_*"]', "line 2: .* several wildcards"),
        ("id_block = 1", "line 1: .* between 16"),
        ('name = "x"|access = live', "not valid TOML.*line 2"),
        pytest.param("create = " + "[" * 5000, "not valid TOML", id="nested"),
    ],
)
def test_a_mistake_is_named_with_its_line(text, message, newline):
    with pytest.raises(UsageError, match=message):
        catalog.parse(text.replace("|", newline))


@pytest.mark.parametrize(
    ("lines", "message"),
    [
        ('merge = { play = "sum" }', "line 2: .* no column 'play': did you mean 'plays'"),
        ('merge = { plays = "text" }', "line 2: the merge rule 'text' needs text"),
        ('merge = { name = "text" }', "line 2: .* part of the key"),
        ('references = { album = "album" }', "line 2: .* no table 'album': did you mean 'albums'"),
        ('references = { album = "pairs" }', "line 2: .* whose key has several"),
        ('ids = "dense"', "line 2: .* no INTEGER PRIMARY KEY"),
        ("[tables.Albums]\nlocal = true", "line 2: .* as the database does: 'albums'"),
    ],
)
def test_a_profile_that_contradicts_the_file_changes_nothing(lines, message, tmp_path):
    (a,), text = devices(tmp_path, 1), f"[tables.songs]\n{lines}"
    a.do(SCHEMA)
    before = a.back_up()
    with pytest.raises(UsageError, match=message), catalog.naming_lines(text, "profile"):
        a.adopt(profile=text)
    assert a.back_up() == before


def test_an_absent_table_and_another_application_get_warnings(tmp_path):
    (a,) = devices(tmp_path, 1)
    a.do(SCHEMA)
    other, absent = a.adopt(profile='recognize.application_id = 7\n[tables.song]\nkey = ["any"]').warnings
    assert "its application id is 0" in other
    assert "did you mean 'songs'" in absent


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_file_is_read_as_editors_and_shells_save_it(encoding, tmp_path):
    (path := tmp_path / "mine.toml").write_text('folders = ["Bücher"]\n', encoding, newline="\r\n")
    assert catalog.load(path)[0] == Profile(name="mine", folders=("Bücher",))


def test_what_is_no_profile_is_refused(tmp_path):
    (tmp_path / "large").write_bytes(b"#" * (PROFILE_BYTES + 1))
    (tmp_path / "latin").write_bytes(b"\n# B\xfccher")
    (tmp_path / "empty").touch()
    messages = {"large": "64 KiB", "latin": "line 2: .* not UTF-8", "empty": "is empty", ".": "cannot read"}
    for name, message in messages.items():
        with pytest.raises(UsageError, match=message):
            catalog.load(tmp_path / name)
    with pytest.raises(NotFoundError, match="did you mean 'ipython'"):
        catalog.load("ipyton")


def test_each_shipped_profile_has_its_name_and_a_way_to_be_recognized():
    assert catalog.shipped()
    for name, profile in catalog.shipped().items():
        assert profile.name == name
        assert profile.recognize.application_id or len(profile.recognize.tables) > 1


def test_a_tables_own_section_overrides_patterns():
    profile = catalog.parse("""
        tables.link_2.ids = "blocks"
        tables."link_*".references.value = "column_*"
        tables."*".ids = "dense"
    """).with_tables(["a*"], local=True)
    assert (profile.table("link_1").ids, profile.table("link_2").ids) == (Ids.DENSE, Ids.BLOCKS)
    assert profile.table("link_2").references == {"value": "column_2"}
    assert (profile.is_local("a*"), profile.is_local("ab")) == (True, False)
