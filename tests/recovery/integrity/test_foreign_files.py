"""No setting, repair or restore touches a file that is not the node's own."""

import shutil

import pytest
from support.adopted_homes import select
from support.damage import execute, overwrite, pages_of
from support.verbs import call, done

from meshnode.home.config_file import change_settings

pytestmark = pytest.mark.slow

TASKS = "CREATE TABLE tasks (id TEXT PRIMARY KEY, title); INSERT INTO tasks VALUES ('1', 'Milk')"
FOREIGN = ["adopted.db", "plain.db", "letter.txt", "other/meshnode.db", "other/damaged.db", "home/site.key"]


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    folder = tmp_path_factory.mktemp("foreign")
    for name in "adopted.db", "plain.db":
        execute(folder / name, TASKS)
    (folder / "letter.txt").write_text("Dear Sir".ljust(4096))
    for name in "home", "other":
        done(folder / name, "init")
    damaged = shutil.copy(folder / "other/meshnode.db", folder / "other/damaged.db")
    overwrite(damaged, pages_of(damaged, "meshnode_log", "leaf")[0])
    done(folder / "home", "adopt", str(folder / "adopted.db"), "--rows")
    done(folder / "other", "backup", str(folder / "other.backup"))
    done(folder / "home", "backup", str(folder / "home.backup"))
    return folder


@pytest.mark.parametrize("name", [*FOREIGN, "other"])
def test_the_setting_is_refused(folder, name):
    refused = call(folder / "home", "config", "set", "database", str(folder / name))
    assert (refused.code, "this node's own database" in refused.err) == (2, True)


@pytest.mark.parametrize("name", FOREIGN)
def test_a_repair_leaves_the_file_that_an_edited_setting_names(folder, name):
    home, before = folder / "home", (folder / name).read_bytes()
    change_settings(home / "config.toml", {"database": str(folder / name)})
    repaired = call(home, "check", "--repair")
    done(home, "config", "set", "database", "")
    assert repaired.code
    assert (folder / name).read_bytes() == before
    assert not list(home.glob("damaged-*"))


@pytest.mark.parametrize(
    "command",
    ["put tasks id=2", "table add notes --key id:TEXT", "invite", "compact", "up", "adopt {}/app.db"],
)
def test_a_write_leaves_the_file_that_an_edited_setting_names(folder, tmp_path, command):
    home, app = folder / "home", tmp_path / "app.db"
    execute(app, TASKS)
    before = app.read_bytes()
    change_settings(home / "config.toml", {"database": str(app)})
    refused = call(home, *command.format(tmp_path).split())
    done(home, "config", "set", "database", "")
    assert refused.code
    assert "holds no node: check the setting `database`" in refused.err
    assert app.read_bytes() == before
    assert list(tmp_path.iterdir()) == [app]


@pytest.mark.parametrize("name", ["adopted.db", "plain.db", "letter.txt", "home/meshnode.db"])
def test_a_forced_restore_leaves_the_file(folder, tmp_path, name):
    before = (folder / name).read_bytes()
    for backup in "other.backup", *(["home.backup"] if name in ("plain.db", "letter.txt") else []):
        refused = call(tmp_path / "new", "restore", str(folder / backup), "--force", "--database", str(folder / name))
        assert "does not replace" in refused.err
    assert (folder / name).read_bytes() == before


def test_a_moved_database_is_accepted_and_rebuilt(tmp_path):
    home, moved = tmp_path / "home", tmp_path / "moved.db"
    done(home, "init")
    (home / "meshnode.db").rename(moved)
    done(home, "config", "set", "database", str(moved))
    overwrite(moved, 1)
    assert "rebuilt" in done(home, "check", "--repair").err
    assert select(moved, "PRAGMA quick_check") == [("ok",)]
