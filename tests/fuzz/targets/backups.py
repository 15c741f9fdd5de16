"""Backups and identity exports.

An input is tried as a whole file, and as the body of each kind of archive with a valid checksum or encryption. If the
body is valid, its keys and settings are also restored with a real database, as a dry run.
"""

import asyncio
import io
import tempfile
from functools import lru_cache
from pathlib import Path

from meshnode import Home, MeshError, backup, restore
from meshnode.codec import pkcs8
from meshnode.codec.digest import blake3_256
from meshnode.codec.encrypted_stream import seal
from meshnode.errors import CodecError
from meshnode.recovery.backup import archive
from meshnode.runtime.bootstrap import create_mesh

pkcs8._COST = 2  # the real scrypt cost allows three inputs per second

SCRATCH = tempfile.TemporaryDirectory()
FILE, HOME = Path(SCRATCH.name) / "input", Home(Path(SCRATCH.name) / "home")


def parse(data):
    try:
        reader = archive.ArchiveReader(io.BytesIO(data), lambda unseal: unseal(b"secret") or b"")
        database = b"".join(chunk for _, chunk in reader.databases())
    except CodecError:
        return None
    assert len(database) == reader.database_bytes
    return reader.manifest, reader.files, database


HOME.prepare()
asyncio.run(create_mesh(HOME, name="desk"))
backup(FILE, HOME)
MANIFEST, FILES, DATABASE = parse(FILE.read_bytes())


def encode(files, database):
    manifest = archive.ArchiveManifest(
        site=MANIFEST.site, protected=False, parts=archive.parts_of(files, {archive.DATABASE: len(database)})
    )
    return b"".join(archive.encode_archive(archive.BACKUP, manifest, [*files.values(), database], None))


def wrapped(body):
    yield archive.BACKUP + body + blake3_256(archive.BACKUP + body)
    for kind in (archive.ENCRYPTED_BACKUP, archive.EXPORT):
        yield b"".join(seal(kind, [body], b"secret", salt=bytes(pkcs8.SALT_BYTES)))


def seeds():
    body = encode({**FILES, archive.CONFIG: b'name = "desk"\n', archive.PORT: b"4747\n"}, b"rows")[18:-32]
    return [body, *wrapped(body)]


@lru_cache(maxsize=4096)
def restores(files):
    FILE.write_bytes(encode(dict(files), DATABASE))
    try:
        restore(FILE, FILE.with_name("new"), dry_run=True)
    except MeshError:
        return False
    finally:
        assert set(FILE.parent.iterdir()) == {FILE, HOME.path}, "a dry run left files behind"
    return True


def check(data):
    plain, encrypted, export = map(parse, wrapped(data))
    assert plain == encrypted == export
    parsed = parse(data) or plain
    return parsed is not None and restores(tuple(parsed[1].items()))
