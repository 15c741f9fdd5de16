"""Anki on two devices, through its own library and Check Database."""

import asyncio

import pytest
from support.application_list import add_from_list
from support.applications import Device, adopt, agreed, apart, assert_settled, new_and_used, two_devices


class Anki(Device):
    database = "collection.anki2"
    driver = "anki_collection.py"


@pytest.fixture
async def devices(tmp_path):
    async with two_devices(tmp_path, Anki) as pair:
        yield pair


def note(back, deck, **others):
    unseen = {"type": "Basic", "tags": [], "new_per_day": 20, "cards": 1, "reviews": [0, 0], "due_soon": False}
    return {"back": back, "deck": deck, **unseen, **others}


@new_and_used
async def test_notes_decks_and_reviews_merge(devices, used):
    a, b = devices
    first = await a.do(
        "add('pero', 'a big dog', 'Spanish', ['noun'])",
        "add('gato', 'cat', 'Spanish')",
        "add('typo', '', 'Unused'); review('typo', GOOD)",  # Anki keeps the reviews of a deleted card
    )
    await b.do(*["add('sol', 'sun', 'Spanish', ['noun'])"] * used)
    await adopt(a, b, used=used)

    async with apart(a, b):
        await a.do(
            "tag('pero', 'animal'); edit('pero', Front='perro')",
            "add('Peru', 'Lima', 'Géographie', ['capital'])",
            "review('gato', GOOD)",
            "collection.decks.rename(collection.decks.by_name('Spanish'), 'Languages::Spanish')",
            "collection.decks.remove([collection.decks.id('Unused')])",
        )
        await b.do(
            "tag('pero', 'pet'); edit('pero', Back='a big hound')",
            "add_note_type('Capitals'); add('Chile', 'Santiago', 'Géographie', ['capital'], 'Capitals')",
            "review('gato', EASY)",
            "limit_new_cards('Spanish', 5)",
        )

    spanish = {"deck": "Languages::Spanish", "new_per_day": 5}
    view = await agreed(a, b, "check_database()")
    assert view["notes"] == {
        "perro": note("a big hound", tags=["animal", "noun", "pet"], **spanish),
        "gato": note("cat", reviews=[2, 2], due_soon=True, **spanish),
        "Peru": note("Lima", "Géographie", tags=["capital"]),
        "Chile": note("Santiago", "Géographie", tags=["capital"], type="Capitals", cards=2),
        **({"sol": note("sun", tags=["noun"], **spanish)} if used else {}),
    }
    assert view["decks"] == ["Default", "Géographie", "Languages", "Languages::Spanish"]
    assert sorted(view["types"]) == sorted([*first["types"], "Capitals"])
    # Each stock template has a random id in the cell that also holds the user's edits, so no rule may pick a side.
    await assert_settled(a, b, conflicts=[("write", "templates", "config")] * 8 * used)


async def test_card_that_graduates_on_one_device_and_fails_on_the_other_stays_due(devices):
    a, b = devices
    await a.do("add('luna', 'moon'); review('luna', GOOD)")
    await b.do()
    await adopt(a, b)

    async with apart(a, b):
        await a.do("review('luna', EASY)")  # `due` becomes a day
        await b.do("review('luna', AGAIN)")  # `due` stays a time in seconds

    view = await agreed(a, b, "check_database()")
    assert view["notes"] == {"luna": note("moon", "Default", reviews=[3, 3], due_soon=True)}
    await assert_settled(a, b)


class AnkiAtItsPlace(Anki):
    database = ".local/share/Anki2/User 1/collection.anki2"


def test_the_dashboard_lists_the_collection(tmp_path):
    user = AnkiAtItsPlace(None, tmp_path / "user")
    user.file.parent.mkdir(parents=True)
    asyncio.run(user.do("add('gato', 'cat')"))
    file = add_from_list(user.folder, "Anki")
    assert (file.database, file.profile) == (str(user.file), "anki")
