"""A Gramps family tree as a whole file. Its objects are pickles, and it has a collation of its own."""

import re

from support.applications import ISOLATED, Device, adopt_whole, assert_settled, sync, two_devices

FAMILY = """person,surname,given,gender
p1,{0},Parent,female
p2,{0},Child,male

marriage,wife
f1,p1

family,child
f1,p2
"""


class Gramps(Device):
    database = ".gramps/grampsdb/tree/sqlite.db"

    async def gramps(self, *words):
        """Open the tree and run a command. The export at its end keeps Gramps from opening its window."""
        return await self.run(
            *ISOLATED, "gramps", "--yes", "--open", "Tree", *words, "--export", self.folder / "out.csv"
        )

    async def create(self, surname):
        await self.run(*ISOLATED, "gramps", "--yes", "--create", "Tree", "--import", self.family(surname))
        (folder,) = self.file.parent.parent.iterdir()  # named after the time
        folder.rename(self.file.parent)

    def family(self, surname):
        (path := self.folder / "family.csv").write_text(FAMILY.format(surname))
        return path

    async def people(self):
        """Run Gramps's own check, and return its export of the people and families."""
        check = ("--action", "tool", "--options", "name=check")
        assert "No errors were found" in await self.gramps(*check)
        return (self.folder / "out.csv").read_text()


async def test_families_added_in_turn_keep_their_members_and_ids(tmp_path):
    async with two_devices(tmp_path, Gramps) as (a, b):
        await a.create("Ash")
        await b.create("Trial")
        await adopt_whole(a, b)
        for device, other, surname in ((b, a, "Birch"), (a, b, "Cedar")):
            await device.gramps("--import", device.family(surname))
            await sync(device, other)

        people = await b.people()
        await sync(b, a)
        assert await a.people() == people
        surnames = dict(re.findall(r"^\[(I\d+)\],(\w+),", people, re.MULTILINE))
        assert sorted(surnames.values()) == ["Ash", "Ash", "Birch", "Birch", "Cedar", "Cedar"]
        await assert_settled(a, b)
