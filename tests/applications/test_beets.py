"""beets' library on two devices with different music folders, through its commands."""

import shutil

import pytest
from support.applications import (
    APPS_PYTHON,
    ISOLATED,
    Device,
    adopt,
    apart,
    assert_settled,
    new_and_used,
    two_devices,
    write_tone,
)

TAG = """
import mediafile, sys
song = mediafile.MediaFile(sys.argv[1])
song.update({"artist": "Band", "album": sys.argv[2], "title": sys.argv[2]})
song.save()
"""
VERSIONS = {"relative-paths": (APPS_PYTHON, "-m", "beets"), "absolute-paths": ("/usr/bin/beet",)}


class Beets(Device):
    database = ".config/beets/library.db"
    roots = (("music", "Music"),)
    command = ()

    async def beet(self, *arguments):
        return await self.run(*ISOLATED, *self.command, *arguments)

    async def add(self, album):
        write_tone(song := self.folder / "inbox" / album / "song.wav")
        await self.run(APPS_PYTHON, "-c", TAG, song, album)
        await self.beet("import", "--noautotag", song.parent)

    async def listed(self, *arguments):
        return sorted((await self.beet("list", *arguments)).splitlines())


@pytest.fixture(params=VERSIONS)
async def devices(tmp_path, request):
    async with two_devices(tmp_path, Beets) as pair:
        for device in pair:
            device.command = VERSIONS[request.param]
            device.file.parent.mkdir(parents=True)
        yield pair


@new_and_used
async def test_each_device_finds_every_album_in_its_own_folder(devices, used):
    a, b = devices
    for album in ("First", "Second", "Gone"):
        await a.add(album)
    await a.beet("modify", "-yWM", "mood=calm")
    await b.listed()
    if used:
        await b.add("Own")
        await b.add("First")
        await b.beet("modify", "-yWM", "album:Own", "mood=mine")
    await adopt(a, b, used=used)

    async with apart(a, b):
        await a.add("Both")
        await a.beet("modify", "-yWM", "album:First", "mood=loud")
        await a.beet("remove", "-af", "Gone")
        await b.add("Both")
        await b.beet("modify", "-yWM", "album:Both", "mood=new")
        await b.beet("modify", "-yWMa", "album:First", "year=1999")

    songs = ["Both new 0000", "First loud 1999", *["Own mine 0000"] * used, "Second calm 0000"]
    albums = [song.split()[0] for song in songs]
    for device, other in ((a, b), (b, a)):
        shutil.copytree(other.folder / "Music", device.folder / "Music", dirs_exist_ok=True)
        assert await device.listed("-f", "$title $mood $year") == songs
        assert await device.listed("-ap") == [str(device.folder / "Music" / "Band" / name) for name in albums]
        assert "deleted" not in await device.beet("update", "--pretend")  # how it reports a missing file
    # Pairing gave "First" the ids that "Own" had on b, so b's edit was made under stale ids.
    await assert_settled(a, b, only_on_b=[("value", "albums", "year"), ("value", "items", "year")] * used)
