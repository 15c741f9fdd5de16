"""An unencrypted backup leaves out the recovery key, and that costs nobody their key."""

import shutil

import pytest
from support.separate import invite, separate, write
from support.verbs import done

from meshnode import BackupError, Home, backup, restore
from meshnode.home.output_file import OutputFile
from meshnode.recovery.backup import backup as backup_module
from meshnode.recovery.backup import home_swap
from meshnode.recovery.identity.key_encryption import protect
from meshnode.recovery.identity.transfer import export_device

pytestmark = pytest.mark.usefixtures("cheap_passphrases")


@pytest.fixture
def home(tmp_path):
    done(tmp_path / "home", "init")
    return tmp_path / "home"


@pytest.fixture
def file(tmp_path):
    (tmp_path / "stick").mkdir()
    return tmp_path / "stick" / "backup"


def key_of(home):
    return (home / "recovery.key").read_bytes()


def names(file):
    return sorted(each.name for each in file.parent.iterdir())


def write_plain_backup_with_key(file, home):
    """Write a backup as 0.5.0 did."""
    small_files = backup_module._small_files
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(backup_module, "_small_files", lambda home, **_: small_files(home, with_recovery_key=True))
        backup(file, home, force=True)
    return file.read_bytes()


def test_an_unencrypted_backup_lacks_the_key_and_is_complete(home, file):
    assert "recovery key is left out" in done(home, "backup", str(file)).out
    assert Home(home).recovery_key().seed not in file.read_bytes()
    view = done(home, "backup", str(file), "--force", "--output", "json").json
    assert (view["recovery_key"], view["recovery_key_left_out"], view["left_out"]) == (False, True, {})
    assert names(file) == ["backup"]
    (home / "recovery.key").unlink()
    assert "recovery key" not in done(home, "backup", str(file), "--force").out


def test_an_encrypted_backup_and_an_export_have_the_key_but_do_not_show_it(home, file, tmp_path):
    export, key = file.with_name("export"), Home(home).recovery_key()
    assert backup(file, home, passphrase="secret").recovery_key
    export_device(Home(home), export, "secret")
    for each in (file, export):
        assert key.seed not in each.read_bytes()
        restore(each, tmp_path / each.name, passphrase="secret")
        assert key_of(tmp_path / each.name) == key_of(home)


def test_force_keeps_each_older_backup_with_the_key(home, file):
    first = write_plain_backup_with_key(file, home)
    assert f"{file}.kept-1" in done(home, "backup", str(file), "--force").out
    backup(file, home, passphrase="secret", force=True)
    second = file.read_bytes()
    assert backup(file, home, force=True).older_backup == f"{file}.kept-2"
    assert backup(file, home, force=True).older_backup == ""
    assert names(file) == ["backup", "backup.kept-1", "backup.kept-2"]
    assert [file.with_suffix(suffix).read_bytes() for suffix in (".kept-1", ".kept-2")] == [first, second]


def test_a_backup_with_the_same_key_replaces_the_older_one(home, file):
    write_plain_backup_with_key(file, home)
    for _ in range(2):
        backup(file, home, passphrase="secret", force=True)
    assert names(file) == ["backup"]


@pytest.mark.parametrize("reason", ["key removed", "other mesh", "other passphrase", "damaged"])
def test_an_encrypted_backup_keeps_an_older_one_that_may_have_the_only_key(home, file, reason):
    backup(file, home, passphrase="old" if reason == "other passphrase" else "secret")
    if reason == "key removed":
        (home / "recovery.key").unlink()
    elif reason == "other mesh":
        shutil.rmtree(home)
        done(home, "init")
    elif reason == "damaged":
        file.write_bytes(file.read_bytes()[:100])
    older = file.read_bytes()
    backup(file, home, passphrase="secret", force=True)
    assert file.with_suffix(".kept-1").read_bytes() == older


def test_force_replaces_a_file_that_is_no_backup(home, file):
    file.touch()
    backup(file, home, force=True)
    assert names(file) == ["backup"]


def test_a_failed_backup_leaves_the_older_one_in_place(home, file, monkeypatch):
    older, write_chunk = write_plain_backup_with_key(file, home), OutputFile.write
    monkeypatch.setattr(OutputFile, "write", lambda self, data: write_chunk(self, data.replace(b"\7", b"\6")))
    with pytest.raises(BackupError):
        backup(file, home, force=True)
    assert (names(file), file.read_bytes()) == (["backup"], older)


@pytest.mark.parametrize("state", ["intact", "database lost", "protected before", "protected since"])
def test_a_restore_never_moves_the_key_in_the_home(home, file, monkeypatch, state):
    if state == "protected before":
        protect(Home(home), "secret")
    backup(file, home)
    if state == "protected since":
        protect(Home(home), "secret")
    elif state == "database lost":
        (home / "meshnode.db").write_bytes(b"garbage")
    key, rename = key_of(home), home_swap._rename

    def checked_rename(*arguments):
        rename(*arguments)
        assert key_of(home) == key, "a crash here would leave the home without its key"

    monkeypatch.setattr(home_swap, "_rename", checked_rename)
    view = restore(file, home, force=True, passphrase="secret" if state == "protected before" else None)
    assert list(home.rglob("recovery.key")) == [home / "recovery.key"]
    assert (key_of(home), view.recovery_key) == (key, False)


def test_a_folder_with_only_the_key_needs_no_force(home, file, tmp_path):
    backup(file, home)
    (tmp_path / "new").mkdir(mode=0o700)
    shutil.copy(home / "recovery.key", tmp_path / "new")
    restore(file, tmp_path / "new")
    assert key_of(tmp_path / "new") == key_of(home)


def test_the_key_of_another_mesh_moves_aside_with_its_home(home, file, tmp_path):
    done(tmp_path / "other", "init")
    backup(file, tmp_path / "other")
    key = key_of(home)
    assert "Save it before" in done(home, "restore", str(file), "--force").out
    [kept] = home.glob("before-restore-*")
    assert (key_of(kept), (home / "recovery.key").exists()) == (key, False)


@pytest.mark.slow
async def test_undoing_a_merge_brings_back_the_key(tmp_path):
    async with separate(tmp_path / "a") as a, separate(tmp_path / "b") as b:
        await write(b, note="Milk")
        key = key_of(tmp_path / "b")
        joined = await b.join(await invite(a))
    restore(joined.backup, tmp_path / "b", force=True)
    assert key_of(tmp_path / "b") == key
