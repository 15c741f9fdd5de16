"""The applications, options and paths that the form for adding a database suggests."""

import json
import os

import msgspec
import pytest
from support.dashboard import MeshInMemory
from support.desktop import user_environment

from meshnode.api.views.common import AdoptedFileView, AvailableDatabaseView
from meshnode.app_files.adoption.profiles import catalog
from meshnode.app_files.adoption.profiles.applications import find_databases, known, title_of
from meshnode.app_files.whole_files import usual_options
from meshnode.control.web import path_completion
from meshnode.control.web.display.texts import typed_path
from meshnode.control.web.path_completion import completions
from meshnode.control.web.suggestions import unadopted_databases, with_usual_options
from meshnode.errors import UsageError

EMPTY = dict.fromkeys(("schema", "whole", "companions", "profile"), "")
FIREFOX = ".mozilla/firefox/a.default/places.sqlite"


@pytest.fixture(autouse=True)
def _user(tmp_path, monkeypatch):
    for name, value in user_environment(tmp_path).items():
        monkeypatch.setenv(name, value)


def create(path):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.touch()
    return path


async def status_with(**fields):
    return msgspec.structs.replace(await MeshInMemory().status(), **fields)


def theirs(schema, file_name="places.sqlite", **fields):
    return AvailableDatabaseView(tables=[], devices=["lap"], schema=schema, whole=True, file_name=file_name, **fields)


def test_every_profile_has_a_title_and_every_place_a_known_root():
    assert set(catalog.shipped()) <= set(known())
    paths = [path for each in known().values() for path in (*each.places, *each.companions) if "/" in path]
    assert {path.partition("/")[0] for path in paths} == {"home", "data", "config"}


@pytest.mark.parametrize(
    ("place", "title", "companions"),
    [
        (FIREFOX, "Firefox", [".mozilla/firefox/a.default/favicons.sqlite"]),
        (
            f"snap/firefox/common/{FIREFOX}",
            "Firefox",
            ["snap/firefox/common/.mozilla/firefox/a.default/favicons.sqlite"],
        ),
        (".local/share/liferea/liferea.db", "Liferea", [".config/liferea/feedlist.opml"]),
        (".var/app/x/data/liferea/liferea.db", "Liferea", [".var/app/x/config/liferea/feedlist.opml"]),
        ("snap/newsboat/current/.newsboat/cache.db", "newsboat", ["snap/newsboat/current/.newsboat/urls"]),
        (".local/share/newsboat/cache.db", "newsboat", [".config/newsboat/urls"]),
        ("Library/Application Support/Anki2/User 1/collection.anki2", "Anki", []),
        ("roaming/Anki2/User 1/collection.anki2", "Anki", []),
        ("xdg/beets/library.db", "beets", []),
        (".local/share/sioyek/shared.db", "sioyek", []),
        (".local/share/Sioyek/shared.db", "sioyek", []),
        ("Library/Containers/org.mixxx.mixxx/Data/Library/Application Support/Mixxx/mixxxdb.sqlite", "Mixxx", []),
    ],
)
def test_a_database_is_found_with_its_companions(tmp_path, monkeypatch, place, title, companions):
    monkeypatch.setenv("APPDATA", str(tmp_path / "roaming"))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "xdg") if "xdg" in place else "relative")
    path = create(tmp_path / place)
    (found,) = find_databases()
    assert (found.application.title, title_of(str(path)), found.path) == (title, title, str(path))
    assert found.companions == [str(tmp_path / each) for each in companions]


@pytest.mark.parametrize("folder", [".config", "Library/Preferences", "roaming", ".var/app/x/config"])
@pytest.mark.parametrize("library", ["Bücher/Calibre-Bibliothek [1]", "Calibre Library"])
def test_calibres_library_is_found_once_by_its_settings(tmp_path, monkeypatch, folder, library):
    monkeypatch.setenv("APPDATA", str(tmp_path / "roaming"))
    path = create(tmp_path / library / "metadata.db")
    create(tmp_path / folder / "calibre/global.py.json").write_text(json.dumps({"library_path": str(path.parent)}))
    assert [(each.application.title, each.path) for each in find_databases()] == [("calibre", str(path))]


@pytest.mark.parametrize("value", ["", "null", "7", '""', '"."', '"/gone"', '"/\\u0000"', "[" * 200_000], ids=len)
def test_unusable_settings_name_no_library(tmp_path, monkeypatch, value):
    monkeypatch.chdir(create(tmp_path / "metadata.db").parent)
    create(tmp_path / ".config/calibre/global.py.json").write_text(f'{{"library_path": {value}}}')
    assert find_databases() == []


def test_a_file_name_alone_names_no_application():
    assert title_of("/work/library.db") == "library.db"
    assert title_of("/work/notes.db", schema="firefox") == "notes.db"
    assert title_of("/work/places.sqlite", schema="firefox") == "Firefox"
    assert title_of("/work/household", profile="gnucash") == "GnuCash"


async def test_the_newest_profile_comes_first_and_an_adopted_one_is_left_out(tmp_path):
    old, new, adopted = (create(tmp_path / FIREFOX.replace("a.default", name)) for name in "abc")
    os.utime(old, (1e9, 1e9))
    status = await status_with(files=[AdoptedFileView(database=str(adopted), schema="firefox", whole=True)])
    found = unadopted_databases(status)
    assert [each.path for each in found] == [str(new), str(old)]
    assert with_usual_options(EMPTY, found[0], status)["schema"] == "firefox-2"


async def test_an_application_that_can_lose_data_is_not_offered(tmp_path):
    create(tmp_path / ".local/share/liferea/liferea.db")
    assert (len(find_databases()), unadopted_databases(await status_with())) == (1, [])


async def test_options_follow_the_user_then_the_other_devices_then_the_application(tmp_path):
    icons = str(create(tmp_path / FIREFOX).with_name("favicons.sqlite"))
    data = str(create(tmp_path / ".config/darktable/library.db").with_name("data.db"))
    darktable, firefox = find_databases()

    async def options(database, *available, **chosen):
        filled = with_usual_options(EMPTY | chosen, database, await status_with(available=list(available)))
        return filled["schema"], filled["whole"], filled["companions"]

    assert await options(firefox) == ("firefox", "yes", icons)
    assert await options(firefox, profile="none") == ("firefox", "", "")
    assert await options(firefox, theirs("main")) == ("main", "yes", "")
    assert await options(darktable) == ("darktable", "", "")
    assert await options(darktable, whole="yes") == ("darktable", "yes", data)
    assert await options(darktable, theirs("beets", "library.db")) == ("darktable", "", "")
    assert await options(darktable, theirs("darktable", "library.db", companions=["data.db"])) == (
        "darktable",
        "yes",
        data,
    )
    both = theirs("firefox"), theirs("firefox-2", companions=["favicons.sqlite"])
    assert await options(firefox, *both, schema="firefox-2") == ("firefox-2", "yes", icons)
    with pytest.raises(UsageError, match="several Firefox databases"):
        await options(firefox, *both)


def test_completions_continue_the_typed_text(tmp_path):
    for name in ("Notes/a.db", "notes.db", "notes.db-wal", "no\u202ebd.exe", ".hidden", "other"):
        create(tmp_path / name)
    assert completions("~/no") == [f"~/Notes{os.sep}", "~/notes.db"]
    assert completions("~/")[-1] == "~/.hidden"
    assert completions(f"{tmp_path}/Notes/") == [f"{tmp_path}/Notes/a.db"]
    for wrong in ("", "no", "./", "~/none/", "~/other/", "~/\0/", "~/" + "x" * 4000 + "/"):
        assert completions(wrong) == []


@pytest.mark.parametrize("limit", ["SCANNED", "OFFERED"])
def test_completions_are_bounded(tmp_path, monkeypatch, limit):
    monkeypatch.setattr(path_completion, limit, 2)
    for name in "abc":
        create(tmp_path / name)
    assert len(completions("~/")) == 2


def test_spaces_around_a_typed_path_are_dropped(tmp_path):
    for text in ("~/a b.db ", " ~/a b.db", "\t~/a b.db\u00a0\r\n"):
        assert os.path.normpath(typed_path(text)) == str(tmp_path / "a b.db")


@pytest.mark.needs("posix")
def test_a_space_is_kept_if_it_is_quoted_or_the_file_has_it(tmp_path):
    assert typed_path('"~/new.db "') == f"{tmp_path}/new.db "
    path = create(tmp_path / "old.db ")
    assert typed_path("~/old.db ") == str(path)


def test_a_file_url_is_a_path(tmp_path):
    path = tmp_path / "my 100% #1 é.db"
    for text in (path.as_uri(), f"'{path.as_uri()}'", path.as_uri().replace("//", "//localhost", 1) + "\r\n"):
        assert os.path.normpath(typed_path(text)) == str(path)
    for wrong in ("file://nas/share/a.db", "file://a.db", f"{path.as_uri()}%00", f"{path.as_uri()}%ff"):
        with pytest.raises(UsageError, match="enter a full path"):
            typed_path(wrong)


async def test_an_application_joins_its_database_before_the_first_version_has_arrived(tmp_path):
    create(tmp_path / ".local/share/liferea/liferea.db")
    feeds = create(tmp_path / ".config/liferea/feedlist.opml")
    (found,) = find_databases()
    usual = usual_options.of_application(found, "", await status_with(available=[theirs("liferea", file_name="")]))
    assert (usual.mesh_name, usual.companions) == ("liferea", [str(feeds)])
