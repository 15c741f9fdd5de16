"""Run statements from standard input on a Mnemosyne collection, and print what a user would see."""

import json
import os
import sys

from mnemosyne.script import Mnemosyne

application = Mnemosyne(os.path.dirname(sys.argv[1]))
database = application.database()


def cards():
    return [database.card(number, is_id_internal=True) for number, _ in database.cards()]


def add(front, tag):
    card_type = application.card_type_with_id("1")
    application.controller().create_new_cards({"f": front, "b": "back"}, card_type, grade=-1, tag_names=[tag])


def grade(front, mark):
    (card,) = (each for each in cards() if each.fact["f"] == front)
    application.scheduler().grade_answer(card, mark)
    database.update_card(card, repetition_only=True)


exec(sys.stdin.read())
database.save()
view = {
    "cards": {each.fact["f"]: [each.tag_string(), each.grade] for each in cards()},
    "tags": sorted(each.name for each in database.tags()),
    "active": database.active_count(),
}
application.finalise()
print(json.dumps(view))
