"""Mixxx's library on two devices with different music folders, through its window."""

import pytest
from support.applications import (
    IN_DEBIAN,
    ISOLATED,
    Device,
    adopt,
    apart,
    assert_settled,
    new_and_used,
    sync,
    two_devices,
    write_tone,
)


class Mixxx(Device):
    database = ".mixxx/mixxxdb.sqlite"
    roots = (("music", "Music"),)
    driver = "mixxx_window.py"
    interpreter = (*ISOLATED, *IN_DEBIAN, "/usr/bin/python3")

    def copy_in(self, *names):
        (self.folder / "Music").mkdir(exist_ok=True)
        for name in names:
            write_tone(self.folder / "Music" / f"{name}.wav")


@pytest.fixture
async def devices(tmp_path):
    async with two_devices(tmp_path, Mixxx) as pair:
        yield pair


@new_and_used
async def test_each_file_is_one_track_with_the_cues_of_both_devices(devices, used):
    a, b = devices
    a.copy_in("one", "two")
    b.copy_in(*["own", "two"] * used)
    await a.do("one", "star", "crate Old")
    await b.do(*["own", "hotcue 2", "crate Own"] * used)
    await adopt(a, b, used=used)
    a.copy_in("new", *["own"] * used)
    b.copy_in("new", "one", *["two"] * (not used))

    async with apart(a, b):
        await a.do("one", "hotcue 1", "play", "queue", "crate Party")
        await b.do("one", "star", "hotcue 2", "play", "queue", "crate Party")  # a second star, if the first arrived

    view = await a.do("one", "star")
    assert view["tracks"] == [["new", 0, []], ["one", 3, [1, 2]], *[["own", 0, [2]]] * used, ["two", 0, []]]
    assert view["plays"] == {"one": 2}
    assert view["crates"] == ["Old", *["Own"] * used, "Party"]
    assert [position for position, _ in view["queue"]] == [1, 2]
    await sync(a, b)
    assert await b.do() == view
    await assert_settled(a, b)
