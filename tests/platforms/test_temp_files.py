"""Creating a temporary file removes abandoned ones, and none that is in use."""

import os

import pytest

from meshnode.home.output_file import OutputFile
from meshnode.util.temp_files import TempFile

pytestmark = pytest.mark.windows


def test_an_old_file_is_removed_unless_it_is_open(tmp_path):
    abandoned, in_use = TempFile(tmp_path), TempFile(tmp_path)
    abandoned.file.close()
    with in_use.file:
        for each in (abandoned, in_use):
            os.utime(each.path, (1e9, 1e9))
        TempFile(tmp_path).discard()
    assert list(tmp_path.iterdir()) == [in_use.path]


def test_a_file_that_is_about_to_be_renamed_is_kept(tmp_path):
    output = OutputFile(tmp_path / "out", force=False)
    output.write(b"data")
    output.commit(verify=lambda _: TempFile(tmp_path).discard())
    output.close()
    assert output.path.read_bytes() == b"data"
