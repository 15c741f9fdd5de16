"""Shotwell's library as a whole file. Shotwell has no busy timeout, so any lock is fatal to it."""

import asyncio

from support.applications import ISOLATED, Device, adopt_whole, assert_settled, sync, two_devices

WRITE_PHOTOS = """from PIL import Image
for color in "red", "blue": Image.new("RGB", (64, 64), color).save(f"../Pictures/{color}.jpg")"""


class Shotwell(Device):
    database = ".local/share/shotwell/data/photo.db"
    driver = "shotwell_window.py"
    interpreter = (*ISOLATED, "/usr/bin/python3")


async def test_ratings_are_saved_while_the_node_keeps_reading(tmp_path):
    (tmp_path / "Pictures").mkdir()
    async with two_devices(tmp_path, Shotwell) as (a, b):
        await a.run("/usr/bin/python3", "-c", WRITE_PHOTOS)
        await a.do("1")
        await adopt_whole(a, b)
        rating = asyncio.create_task(b.do(*"2345234"))
        while not rating.done():
            await b.node.check()  # copies the file, whether or not it has changed
        assert await rating == [[1, 1], [4, 4]]
        await sync(b, a)
        assert await a.do("5") == [[4, 4], [5, 5]]
        await assert_settled(a, b)
