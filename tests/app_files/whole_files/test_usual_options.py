"""How a file syncs if `adopt_file` is not told: its mode, its name in the mesh and its companions."""

import pytest
from support.desktop import user_environment
from support.whole_files import execute, query

from meshnode import UsageError
from meshnode.testing import LocalMesh

pytestmark = pytest.mark.slow

NOTES = "CREATE TABLE note (id INTEGER PRIMARY KEY, body); INSERT INTO note VALUES (1, 'x')"
FIREFOX = ".mozilla/firefox/a.default/places.sqlite"


@pytest.fixture(autouse=True)
def _user(tmp_path, monkeypatch):
    for name, value in user_environment(tmp_path).items():
        monkeypatch.setenv(name, value)


@pytest.fixture
async def node():
    async with LocalMesh("a") as (node,):
        yield node


def create(path, script=NOTES):
    path.parent.mkdir(parents=True, exist_ok=True)
    return execute(path, script)


def firefox(folder):
    create((folder / FIREFOX).with_name("favicons.sqlite"))
    return create(folder / FIREFOX)


@pytest.mark.parametrize("options", [{}, {"profile": "none"}, {"tables": ["note"]}, {"existing": "merge"}])
async def test_rows_are_not_merged_unasked(node, tmp_path, options):
    path = create(tmp_path / "app.db")
    before = path.read_bytes()
    with pytest.raises(UsageError, match=r"whole=True.*whole=False"):
        await node.adopt_file(path, **options)
    assert (path.read_bytes(), await node.adopted_files()) == (before, [])


@pytest.mark.parametrize("whole", [True, False])
async def test_a_file_syncs_as_on_the_other_devices(mesh, tmp_path, whole):
    a, b = mesh
    await a.adopt_file(create(tmp_path / "a" / "app.db"), whole=whole)
    await mesh.wait_synced()
    assert (await b.adopt_file(create(tmp_path / "b" / "app.db"), existing="replace")).whole == whole


async def test_one_table_in_common_does_not_make_it_the_same_database(mesh, tmp_path):
    a, b = mesh
    await a.adopt_file(create(tmp_path / "a.db"), whole=False)
    await mesh.wait_synced()
    with pytest.raises(UsageError, match="no profile"):
        await b.adopt_file(create(tmp_path / "b.db", NOTES + "; CREATE TABLE card (id INTEGER PRIMARY KEY)"))


@pytest.mark.parametrize("whole", [None, True])
async def test_a_known_application_gets_its_name_and_companions(mesh, tmp_path, whole):
    a, b = mesh
    path, new = firefox(tmp_path), tmp_path / "b" / FIREFOX
    await mesh.partition()  # so that each device has only the list to go by
    view = await a.adopt_file(path, whole=whole)
    assert (view.whole, view.schema, view.companions) == (True, "firefox", [str(path.with_name("favicons.sqlite"))])
    await b.adopt_file(new, whole=whole)
    await mesh.heal()
    await mesh.wait_synced()
    assert query(new.with_name("favicons.sqlite"), "SELECT body FROM note") == [("x",)]


async def test_the_other_devices_name_and_files_come_before_the_usual_ones(mesh, tmp_path):
    a, b = mesh
    await a.adopt_file(create(tmp_path / "elsewhere" / "places.sqlite"), whole=True)
    await mesh.wait_synced()
    view = await b.adopt_file(firefox(tmp_path), existing="replace")
    assert (view.whole, view.schema, view.companions) == (True, "main", [])


async def test_a_missing_file_gets_its_companions_at_their_usual_place(mesh, tmp_path):
    a, b = mesh
    path = create(tmp_path / "a/.newsboat/cache.db")
    path.with_name("urls").write_text("file:///news.xml\n")
    assert (await a.adopt_file(path)).whole
    await mesh.wait_synced()
    await b.adopt_file(tmp_path / ".local/share/newsboat/cache.db")
    await mesh.wait_synced()
    assert (tmp_path / ".config/newsboat/urls").read_text() == "file:///news.xml\n"


async def test_a_named_companion_takes_the_place_of_the_usual_one(node, tmp_path):
    icons = create(tmp_path / "favicons.sqlite")
    assert (await node.adopt_file(firefox(tmp_path), companions=[icons])).companions == [str(icons)]


async def test_an_application_that_can_lose_data_syncs_only_on_request(node, tmp_path):
    path, feeds = create(tmp_path / ".local/share/liferea/liferea.db"), tmp_path / ".config/liferea/feedlist.opml"
    feeds.parent.mkdir(parents=True)
    feeds.write_text("<opml/>")
    with pytest.raises(UsageError, match="deletes the articles of a source"):
        await node.adopt_file(path)
    view = await node.adopt_file(path, whole=True)
    assert (view.companions, "deletes the articles of a source" in view.warnings[0]) == ([str(feeds)], True)
