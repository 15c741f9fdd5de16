"""The choice of a round's actions, without a file or a store."""

from itertools import combinations

from meshnode.app_files.adoption.rounds.actions import (
    Action,
    Checkout,
    Facts,
    SpoiledPlans,
    choose_checkout,
    next_action,
)

FLAGS = [name for name in Facts.__struct_fields__ if name != "last_note"]


def facts_of(*flags):
    return Facts(**{name: name in flags for name in FLAGS})


def actions_of(facts):
    actions = [next_action(facts, after=None)]
    while actions[-1] is not Action.CHECK_OUT:
        actions.append(next_action(facts, after=actions[-1]))
    return [each.name for each in actions]


def test_the_rounds_for_a_commit_and_for_a_peers_edit():
    commit, edit = facts_of("has_captured", "has_unsigned"), facts_of("is_thorough", "has_store_work")
    assert actions_of(commit) == ["CAPTURE", "FOLLOW_ROOTS", "CHECK_OUT"]
    assert actions_of(edit) == ["PREPARE", "CAPTURE", "FOLLOW_TABLES", "CHECK_OUT"]
    assert (choose_checkout(commit), choose_checkout(edit)) == (Checkout.IF_PENDING, Checkout.IF_EDITS)


def test_no_facts_let_a_checkout_overwrite_unread_writes_or_leave_work_behind():
    for flags in (each for count in range(5) for each in combinations(FLAGS, count)):
        facts = facts_of(*flags)
        actions = actions_of(facts)
        assert "CAPTURE" in actions[:2]
        assert ("SIGN_AND_REPEAT" in actions) == facts.has_unread_commits
        assert ("SIGN_MIGRATION" in actions) == (facts.has_new_version or facts.has_finished_block)
        has_work = {"is_thorough", "has_unsigned", "has_store_work", "needs_position", "needs_file_write"} & {*flags}
        assert (choose_checkout(facts) is not Checkout.NONE) == bool(has_work)


def test_a_large_checkout_gives_way_five_times_and_then_hurries():
    spoiled = SpoiledPlans()
    parts = spoiled.parts
    assert [spoiled.gives_way(10_000 + at, is_small=False) for at in range(7)] == [True] * 5 + [False] * 2
    assert spoiled.parts < parts
