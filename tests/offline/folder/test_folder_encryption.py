"""The encrypted files of a sync folder."""

import random
from contextlib import closing

import pytest

from meshnode.offline.bundles.encrypted_file import CHUNK_BYTES, EncryptedInput, EncryptedOutput
from meshnode.offline.folder.channel import is_authentic
from meshnode.offline.folder.drive import Drive, DriveInput, DriveOutput

KEY = bytes(range(32))


@pytest.mark.parametrize("size", [0, 1, CHUNK_BYTES - 1, CHUNK_BYTES, 2 * CHUNK_BYTES + 1])
def test_only_the_whole_file_with_its_key_and_name_is_authentic(tmp_path, size):
    path, data = tmp_path / "file", random.Random(size).randbytes(size)
    with closing(DriveOutput(path, Drive())) as file:
        output = EncryptedOutput(file, KEY, b"file")
        output.write(data)
        output.commit()
    with closing(DriveInput(path, Drive())) as file:
        assert EncryptedInput(file, KEY, b"file").read(size + 1) == data
    sealed = path.read_bytes()
    assert not is_authentic(path, bytes(32), Drive())
    assert not is_authentic(path.rename(tmp_path / "other"), KEY, Drive())
    without_last_chunk = sealed[: -(size % CHUNK_BYTES + 17)]
    for damaged in b"", sealed[:-1], without_last_chunk, sealed + b"x", sealed[:-1] + bytes([sealed[-1] ^ 1]):
        path.write_bytes(damaged)
        assert not is_authentic(path, KEY, Drive())
