"""calibre on two devices, through its own database API and Check Library, with Syncthing for the books."""

import asyncio

import pytest
from support.application_list import add_from_list
from support.applications import IN_DEBIAN, Device, adopt, apart, assert_settled, new_and_used, two_devices
from support.nodes import until
from support.syncthing import syncthing

from meshnode.errors import UsageError


class Calibre(Device):
    database = "library/metadata.db"
    driver = "calibre_library.py"
    interpreter = (*IN_DEBIAN, "calibre-debug")

    def paths(self):
        library = self.file.parent
        return sorted(each.relative_to(library) for each in library.glob("[A-Z]*/**/*"))


@pytest.fixture
async def devices(tmp_path):
    async with two_devices(tmp_path, Calibre) as pair:
        yield pair


@new_and_used
async def test_metadata_merges(devices, used):
    a, b = devices
    await a.do(
        "add('Moby-Dick', 'Melville', tags=['sea', 'unread'], comments='A long book on whales', publisher='Harpers')",
        "add('Scan', 'Unknown', tags=['unread'])",
    )
    await b.do(*["add('Typee', 'Melville', tags=['sea'], rating=6)"] * used)
    await adopt(a, b, used=used)

    shared = {"tags": ["verse"], "series": "Poetry", "languages": ["eng"], "rating": 8}
    async with apart(a, b):
        await a.do(
            f"add('Christabel', 'Coleridge', **{shared}); library.remove_books([books()['Scan']], permanent=True)",
            "edit('Moby-Dick', tags=['sea'], comments='A great book on whales', identifiers={'gutenberg': '2701'})",
            "library.saved_search_add('best', 'rating:5'); highlight('Moby-Dick', 'white whale')",
            "count_pages('Moby-Dick', 600)",
        )
        await b.do(
            f"add('Ballads', 'Wordsworth', 'Coleridge', **{shared}); rename('publisher', 'Harpers', 'Harper')",
            "edit('Moby-Dick', tags=['sea', 'unread', 'classic'], comments='A long book on whaling')",
            "library.saved_search_add('poems', 'tags:verse'); highlight('Moby-Dick', 'right whale')",
            "count_pages('Moby-Dick', 610)",
        )

    for device in a, b:
        view = await device.do()
        assert view["books"] == {
            "Moby-Dick": {
                "authors": ["Melville"],
                "tags": ["classic", "sea"],
                "comments": "A great book on whaling",
                "publisher": "Harper",
                "identifiers": {"gutenberg": "2701"},
            },
            "Christabel": {"authors": ["Coleridge"], **shared},
            "Ballads": {"authors": ["Wordsworth", "Coleridge"], **shared},
            **({"Typee": {"authors": ["Melville"], "tags": ["sea"], "rating": 6}} if used else {}),
        }
        assert (view["searches"], view["highlights"]) == (["best", "poems"], ["right whale", "white whale"])
    await assert_settled(a, b)


async def test_notes_stay_with_their_items(devices):
    a, b = devices
    await a.do("add('Emma', 'Austen', tags=['satire'], publisher='Murray'); add_columns(shelves='text')")
    view = await b.do(
        "add('Ivanhoe', 'Scott', tags=['knights'], publisher='Constable'); note('authors', 'Scott', 'A lawyer')",
        "note('tags', 'knights', 'In armor'); note('publisher', 'Constable', 'In Edinburgh')",
    )
    if view["notes"] is None:
        pytest.skip("calibre has notes since version 7")
    with pytest.raises(UsageError, match="use `--existing merge`"):
        await b.node.adopt_file(b.file, existing="replace")
    await adopt(a, b, used=True)

    async with apart(a, b):  # both add an author and a shelf, and the second device's rows merge into the first's
        await a.do("add('Christabel', 'Coleridge', shelves=['hall'])")
        await b.do(
            "add('Ballads', 'Coleridge', shelves=['hall'])",
            "note('authors', 'Coleridge', 'A poet'); note('#shelves', 'hall', 'Drafty')",
        )
    view = await b.do("assert [each['id'] for each in library.search_notes('lawyer')]")
    merged = {"Scott": "A lawyer", "knights": "In armor", "Constable": "In Edinburgh"}
    assert view["notes"] == {**merged, "Coleridge": "A poet", "hall": "Drafty"}
    await assert_settled(a, b)


async def test_custom_columns_are_created_and_removed_on_both_devices(devices):
    a, b = devices
    await a.do("add('Emma', 'Austen'); add('Sanditon', 'Austen'); add_columns(shelves='text')")
    await b.do()
    await adopt(a, b)

    async with apart(a, b):
        await a.do("add_columns(length='int', finished='bool')")
        await a.do("edit('Emma', shelves=['hall'], length=400, finished=True)")
        await b.do("add_columns(course='series', review='comments')")
        await b.do("edit('Sanditon', shelves=['hall'], course='Spring', review='Too short')")
    both = {"authors": ["Austen"], "shelves": ["hall"]}
    expected = {
        "Emma": {**both, "length": 400, "finished": True},
        "Sanditon": {**both, "course": "Spring", "review": "Too short"},
    }
    assert (await a.do())["books"] == (await b.do())["books"] == expected

    async with apart(a, b):
        await a.do("edit('Sanditon', course='Summer')")
        await b.do("edit('Sanditon', course='Autumn')")
    assert (await a.do())["books"]["Sanditon"]["course"] == "Autumn"
    (receipt,) = await b.node.settle_conflicts([each.id for each in await b.node.conflicts()], prefer="a")
    assert receipt.settled, receipt
    await assert_settled(a, b)
    assert (await b.do())["books"]["Sanditon"]["course"] == "Summer"

    async with apart(a, b):
        await a.do("library.delete_custom_column('course')")
        await a.do("edit('Emma', length=450)")  # this start drops the column's tables
    del expected["Sanditon"]["course"]
    expected["Emma"]["length"] = 450
    assert (await a.do())["books"] == (await b.do())["books"] == expected
    await assert_settled(a, b)


async def test_column_that_both_devices_create_is_a_conflict_until_one_is_renamed(devices):
    a, b = devices
    await a.do("add('Emma', 'Austen')")
    await b.do()
    await adopt(a, b)

    async with apart(a, b):
        for device, shelf in (a, "hall"), (b, "attic"):
            await device.do("add_columns(shelves='text')")
            await device.do(f"edit('Emma', shelves=['{shelf}'])")
    await assert_settled(a, b, conflicts=[("unique", "custom_columns", "")])

    await a.do("library.set_custom_column_metadata(library.field_metadata['#shelves']['colnum'], label='rooms')")
    await assert_settled(a, b)
    assert (await b.do())["books"] == {"Emma": {"authors": ["Austen"], "rooms": ["hall"], "shelves": ["attic"]}}


async def test_two_libraries_with_custom_columns_merge_once_the_second_has_removed_its_own(devices):
    a, b = devices
    await a.do("add('Emma', 'Austen'); add_columns(length='int')")
    await a.do("edit('Emma', length=400)")
    await b.do("add('Ivanhoe', 'Scott'); add_columns(price='int')")
    with pytest.raises(AssertionError, match="each created 'custom_column_1'"):
        await adopt(a, b, used=True)

    async def has_resumed():
        return not any(each.question for each in await b.node.adopted_files())

    await b.do("library.delete_custom_column('price')")
    await b.do()  # this start drops the column's table
    await until(b.node, has_resumed)
    await assert_settled(a, b)
    expected = {"Emma": {"authors": ["Austen"], "length": 400}, "Ivanhoe": {"authors": ["Scott"]}}
    assert (await a.do())["books"] == (await b.do())["books"] == expected


@pytest.mark.needs("root", "ip", "syncthing")
async def test_syncthing_carries_the_books_and_ignores_the_database(devices):
    a, b = devices
    await a.do("add('Emma', 'Austen'); note('authors', 'Austen', 'A novelist')")
    await b.do()
    adopted = await adopt(a, b)
    inodes = {file: file.stat().st_ino for each in devices for file in each.file.parent.rglob("*.db")}

    async def files_arrived():
        return a.paths() == b.paths()

    with syncthing([a.file.parent, b.file.parent], adopted.ignore):
        await until(a.node, files_arrived)
        async with apart(a, b):
            await a.do("add('Persuasion', 'Austen')")
            await b.do("add('Ivanhoe', 'Scott'); edit('Emma', title='Emma, a Novel')")
        await until(a.node, files_arrived)

    texts = {"Emma, a Novel": "Text of Emma", "Persuasion": "Text of Persuasion", "Ivanhoe": "Text of Ivanhoe"}
    for device in a, b:
        view = await device.do()
        assert (view["texts"], view["problems"]) == (texts, {})
    assert {file: file.stat().st_ino for file in inodes} == inodes  # Syncthing would have replaced a database
    await assert_settled(a, b)


class GermanCalibre(Calibre):
    database = "Calibre-Bibliothek/metadata.db"


def test_the_dashboard_lists_a_library_with_a_translated_name(tmp_path):
    user = GermanCalibre(None, tmp_path / "user")
    user.environment["CALIBRE_OVERRIDE_LANG"] = "de"
    first_start = (
        "from calibre.gui2.main import get_default_library_path; from calibre.utils.config import prefs; "
        "prefs.set('library_path', get_default_library_path())"
    )
    asyncio.run(user.run(*user.interpreter, "--command", first_start))
    asyncio.run(user.do("add('Faust', 'Goethe')"))
    file = add_from_list(user.folder, "calibre")
    assert (file.database, file.profile) == (str(user.file), "calibre")
