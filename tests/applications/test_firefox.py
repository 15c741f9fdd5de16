"""Firefox's bookmarks and their icons as whole files. Firefox preallocates space in both."""

from support.applications import APPS_PYTHON, ISOLATED, Device, adopt_whole, assert_settled, sync, two_devices
from support.whole_files import query

SANE = ["The places.sqlite database is sane", "The favicons.sqlite database is sane"]


class Firefox(Device):
    database = "profile/places.sqlite"
    companions = ("profile/favicons.sqlite",)
    driver = "firefox_marionette.py"
    interpreter = (*ISOLATED, APPS_PYTHON)


async def test_bookmarks_stay_intact_over_four_turns(tmp_path):
    async with two_devices(tmp_path, Firefox) as (a, b):
        titles = ["first"]
        await a.do(*titles)
        await b.do()
        await adopt_whole(a, b)
        for turn, device in enumerate((b, a, b, a)):
            titles.append(f"turn{turn}")
            seen = await device.do(titles[-1])
            icons = [f"https://example.org/{each}.svg" for each in titles]
            assert seen == {"bookmarks": titles, "icons": icons, "integrity": SANE}
            await sync(a, b)
            for name in (device.database, *device.companions):
                assert query(device.folder / name, "PRAGMA integrity_check") == [("ok",)]
        await assert_settled(a, b)
