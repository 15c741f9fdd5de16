"""A draft has the likely facts with their evidence, and does no harm if it is used unread."""

import json
import re

import pytest
from support.command import meshnode
from support.nodes import loopback
from support.working_copies import agreed, devices

from meshnode import Node
from meshnode.app_files.adoption.profiles import catalog
from meshnode.app_files.adoption.profiles.draft import draft_profile
from meshnode.control.server import ControlServer
from meshnode.model.profiles import OnClash, Profile, TableProfile, UniqueRule

LIBRARY = """
CREATE TABLE albums (id INTEGER PRIMARY KEY, guid TEXT, extra TEXT, updated_at INTEGER);
CREATE TABLE songs (id INTEGER PRIMARY KEY, album_id INTEGER, number INTEGER, file BLOB, play_count INTEGER);
CREATE TABLE likes (song_id INTEGER, who TEXT);
CREATE TABLE thumbnail_cache (id TEXT PRIMARY KEY, image BLOB);
INSERT INTO albums VALUES (1, 'g1', '{"a": 1}', 1700000000), (2, 'g2', NULL, 1700000001);
INSERT INTO songs VALUES (1, 1, 11, CAST('/music/a.mp3' AS BLOB), 0), (2, 2, 11, 'C:\\Music\\b.mp3', 0);
INSERT INTO thumbnail_cache VALUES ('a', x'00');
INSERT INTO likes VALUES (1, 'a'), (1, 'b'), (2, 'a');
"""


@pytest.fixture
def device(tmp_path):
    (made,) = devices(tmp_path, 1)
    made.do(LIBRARY)
    return made


def test_an_unread_draft_states_nothing(device):
    before = device.back_up()
    draft = draft_profile(device.path)
    assert device.back_up() == before
    assert '# references.album_id = "albums"  # its name, 2 of 2 values are keys of albums' in draft
    profile = device.adopt(profile=draft).options.chosen.profile
    assert profile == Profile(name="app-1", tables=dict.fromkeys(profile.tables, TableProfile()))


def uncommented(draft):
    return re.sub(r'(?m)^( *)# (\{|[\w.]+(".*")? = )', r"\1\2", draft)


def test_the_commented_settings_are_valid(device):
    draft = uncommented(draft_profile(device.path))
    tables = device.adopt(profile=draft).options.profile.tables
    assert tables["albums"].unique == (UniqueRule(("guid",), OnClash.MERGE),)
    assert tables["albums"].merge == {"extra": "json", "updated_at": "latest"}
    assert tables["songs"].references == {"album_id": "albums"}
    assert (tables["songs"].paths, tables["songs"].merge) == ({"file": "files"}, {"play_count": "sum"})
    assert (tables["likes"].key, tables["thumbnail_cache"].local) == (("song_id", "who"), True)


def test_a_file_with_rows_only_in_a_child_table_is_not_taken_for_new(tmp_path):
    a, b = devices(tmp_path)
    for each in a, b:
        each.do(f"""CREATE TABLE templates (id TEXT PRIMARY KEY, body, model, options);
            CREATE TABLE recent (id TEXT PRIMARY KEY);
            CREATE TABLE chats (id TEXT PRIMARY KEY, template_id REFERENCES templates);
            INSERT INTO chats VALUES ('on {each.number}', NULL)""")
    line = re.search(r"new_if_empty = \[.*?\]", draft_profile(a.path))[0]
    assert line == 'new_if_empty = ["chats", "recent", "templates"]'
    a.adopt(profile=line)
    b.receive(a)
    b.adopt()
    assert agreed([a, b], "SELECT id FROM chats ORDER BY 1") == [("on 1",), ("on 2",)]


def test_nothing_is_guessed_from_no_rows(device):
    device.do("""CREATE TABLE temp_news (url UNIQUE, album_id, modified, view_count); CREATE TABLE plays (song_id, at);
        CREATE TABLE blank (id INTEGER PRIMARY KEY, album_id, modified); INSERT INTO blank (id) VALUES (1)""")
    draft = draft_profile(device.path)
    assert "No rows, so no guesses: plays, temp_news." in draft
    profile = catalog.parse(uncommented(draft))
    assert [profile.table(name) for name in ("temp_news", "plays", "blank")] == [TableProfile()] * 3


def test_no_rule_is_guessed_against_the_schema_or_the_values(device):
    device.do("""CREATE TABLE notes (id INTEGER PRIMARY KEY, owner, key, sequence, UNIQUE (owner, key));
        INSERT INTO notes VALUES (1, 'a', 'x', x'01'), (2, 'a', 'y', x'02');
        CREATE TABLE about (id INTEGER PRIMARY KEY, serial); INSERT INTO about VALUES (1, 12)""")
    profile = catalog.parse(uncommented(draft_profile(device.path)))
    assert profile.table("notes").unique == (UniqueRule(("owner", "key"), OnClash.MERGE),)
    assert profile.table("about").unique == ()


def test_names_stay_text(device):
    name = 'a*"]\nlocal = true\x1b\x7f'
    device.do(f"CREATE TABLE '{name}' (id TEXT PRIMARY KEY, '{name} modified'); INSERT INTO '{name}' VALUES (1, 1)")
    draft = draft_profile(device.path)
    assert draft.replace("\n", "").isprintable()
    assert catalog.parse(uncommented(draft)).table(name).merge == {f"{name} modified": "latest"}


@pytest.mark.slow
async def test_a_running_node_takes_an_edited_draft(device, tmp_path):
    home, path, database = tmp_path / "home", tmp_path / "music.toml", str(device.path)
    draft = (await meshnode("adopt", database, "--draft-profile", home=home)).out
    async with Node(home, config=loopback()) as node, ControlServer(node, node.home):
        assert await node.draft_profile(database) == draft
        path.write_text(draft.replace("# merge.extra", "merge.extras"))
        refused = await meshnode("adopt", database, "--profile", str(path), home=home)
        assert refused.code == 2
        assert re.search(r"music.toml, line \d+: .* did you mean 'extra'", refused.err)
        path.write_text('folders = ["covers"]\n' + draft)
        said = (await meshnode("adopt", database, "--profile", str(path), home=home)).out
        assert all(each in said for each in ("Using the profile app-1", str(tmp_path / "covers"), "app-1.db-wal"))
        assert (
            json.loads((await meshnode("status", "--output", "json", home=home)).out)["files"][0]["profile"] == "app-1"
        )
