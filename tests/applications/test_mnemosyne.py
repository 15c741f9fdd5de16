"""A Mnemosyne collection as a whole file. Its sets of active cards keep ids inside text."""

from support.applications import ISOLATED, Device, adopt_whole, assert_settled, sync, two_devices


class Mnemosyne(Device):
    database = "default.db"
    driver = "mnemosyne_cards.py"
    interpreter = (*ISOLATED, "/usr/bin/python3")


async def test_cards_added_and_graded_in_turn_stay_active(tmp_path):
    async with two_devices(tmp_path, Mnemosyne) as (a, b):
        await a.do("add('uno', 'Spanish')")
        await b.do()
        await adopt_whole(a, b)
        await b.do("add('un', 'French')", "grade('uno', 4)")
        await sync(b, a)
        view = await a.do("add('eins', 'German')", "grade('un', 2)")
        await sync(a, b)

        assert view["cards"] == {"uno": ["Spanish", 4], "un": ["French", 2], "eins": ["German", -1]}
        assert view["active"] == 3
        assert await b.do() == view
        await assert_settled(b, a)
