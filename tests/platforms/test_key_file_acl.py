"""Files with secrets are closed to other Windows users. Wine stores an ACL as a Unix mode and converts it back."""

import ctypes
import re

import pytest
from support.verbs import done

pytestmark = pytest.mark.windows

DACL = 4
OTHER_USERS = {"WD", "AU", "BU"}  # Everyone, Authenticated Users, Users


def trustees(path):
    """Return the accounts that the file's ACL grants access to."""
    advapi32 = ctypes.WinDLL("advapi32")
    descriptor, size, text = ctypes.create_string_buffer(4096), ctypes.c_ulong(), ctypes.c_wchar_p()
    assert advapi32.GetFileSecurityW(str(path), DACL, descriptor, len(descriptor), ctypes.byref(size))
    assert advapi32.ConvertSecurityDescriptorToStringSecurityDescriptorW(descriptor, 1, DACL, ctypes.byref(text), None)
    return set(re.findall(r"\(A;[^)]*;([^;)]+)\)", text.value))


def test_keys_and_backups_do_not_inherit_the_access_of_their_folder(tmp_path):
    home, ordinary = tmp_path / "home", tmp_path / "home" / "ordinary"
    home.mkdir()
    ordinary.touch()
    done(home, "init")
    done(home, "backup", str(tmp_path / "backup"))
    assert trustees(ordinary) & OTHER_USERS
    for path in (home / "site.key", home / "recovery.key", home / "meshnode.db", tmp_path / "backup"):
        assert trustees(path)
        assert not trustees(path) & OTHER_USERS, path


def test_an_empty_folder_is_restricted_when_it_becomes_a_home(tmp_path):
    home = tmp_path / "home"
    home.mkdir()
    assert trustees(home) & OTHER_USERS
    done(home, "init")
    assert not trustees(home) & OTHER_USERS
