"""Only the devices that a bundle was written for can read it."""

import asyncio
import random
from contextlib import closing

import pytest
from support.bundles import export, take
from support.nodes import TABLE, free_port, pair_of_homes
from support.pair import mesh
from support.records import retirement, site_key, vouch
from support.verbs import done

from meshnode.errors import BundleError
from meshnode.home.output_file import OutputFile
from meshnode.offline.bundles.envelope import MARK, decrypt_untrusted, encrypt_for


def can_read(key, path):
    with path.open("rb") as file:
        return decrypt_untrusted(file, key) is not None


@pytest.mark.slow
@pytest.mark.parametrize("recipients", [("--for", "b"), ("--all",)])
def test_a_bundle_shows_no_value_or_name(tmp_path, recipients):
    desk, lap = asyncio.run(pair_of_homes(tmp_path, (free_port(), free_port())))
    file, noise = tmp_path / "stick", random.Random(1).randbytes(200_000)
    done(desk, "put", TABLE, "id=bank", "title=PIN-4711")
    done(desk, "put", TABLE, "id=old", "title=DELETED-PASSWORD")
    done(desk, "rm", TABLE, "id=old")
    done(desk, "put", TABLE, "id=long", f"title={noise.hex()}")
    site = bytes.fromhex(done(desk, "status", "--output", "json").json["site"])
    done(desk, "export-events", str(file), *recipients)

    secrets = b"PIN-4711", b"DELETED-PASSWORD", TABLE.encode(), site
    assert [secret for secret in secrets if secret in file.read_bytes()] == []
    done(lap, "import-events", str(file.rename(tmp_path / "renamed")))
    assert done(lap, "rows", TABLE, "--output", "json").json == done(desk, "rows", TABLE, "--output", "json").json


def test_another_member_cannot_read_a_bundle_for_one_device(tmp_path):
    desk, lap, phone = mesh(tmp_path, 3)
    file = tmp_path / "stick"
    desk.write("n1", "Milk")
    export(desk, lap, file)
    assert not can_read(phone.key, file)
    with pytest.raises(BundleError, match="encrypted for other devices"):
        take(phone, file)
    with pytest.raises(BundleError, match="exported by this device"):
        take(desk, file)
    assert take(lap, file).verdicts == {"applied": 1}


def test_a_bundle_for_all_excludes_retired_and_unknown_devices(tmp_path):
    desk, lap, phone = mesh(tmp_path, 3)
    file, retired, unknown = tmp_path / "stick", site_key(8), site_key(9)
    desk.admit(vouch(desk.key, retired, 10))
    export(desk, None, file)
    assert can_read(retired, file)
    desk.admit(retirement(desk.key, retired, 12, cutoff=11))
    export(desk, None, file)
    assert [can_read(key, file) for key in (lap.key, phone.key, retired, unknown)] == [True, True, False, False]


def test_an_invalid_member_key_does_not_stop_the_others(tmp_path):
    path, key = tmp_path / "stick", site_key(1)
    with closing(OutputFile(path, force=False)) as file:
        encrypt_for(file, [bytes(32), key.public_key]).commit()
    assert can_read(key, path)


def test_a_header_that_promises_more_keys_than_it_has_is_refused(tmp_path):
    [desk] = mesh(tmp_path, 1)
    (tmp_path / "stick").write_bytes(MARK + b"\xff\xff" + bytes(80))
    with pytest.raises(BundleError, match="truncated"):
        take(desk, tmp_path / "stick")
