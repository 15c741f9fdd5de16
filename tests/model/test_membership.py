"""Membership evaluation: conformance vectors in any order, and its invariants (protocol §9)."""

import json
import random
import time
from collections.abc import Iterator, Sequence
from itertools import permutations
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.record_sets import SITES, record_sets
from support.records import FOUNDER, MESH_ID, founding, parsed, retirement, role, site_key, vouch

from meshnode.model.hlc import Hlc
from meshnode.model.introduction import evaluate_records_untrusted, introduction
from meshnode.model.membership import Membership, acceptable_beyond, evaluate_membership
from meshnode.model.record import Record

VECTORS = json.loads((Path(__file__).parents[1] / "vectors" / "membership.json").read_text())


def walked(*records: bytes) -> Membership:
    return evaluate_membership(map(parsed, records), FOUNDER.public_key)


def orders(records: list[bytes], shuffler: random.Random) -> Iterator[Sequence[bytes]]:
    """Use every order of a short list, or a sample of orders with duplicates for a long one."""
    if len(records) <= 5:
        yield from permutations(records)
    for _ in range(20):
        order = records + shuffler.choices(records, k=3)
        shuffler.shuffle(order)
        yield order


@pytest.mark.slow
@pytest.mark.parametrize("scenario", VECTORS["scenarios"], ids=lambda scenario: scenario["name"])
def test_vector_in_every_order(scenario: dict[str, Any]) -> None:
    founder_key = bytes.fromhex(VECTORS["founder_public_key"])
    datas = [bytes.fromhex(each) for each in scenario["records"]]
    for order in orders(datas, random.Random(scenario["name"])):
        membership = evaluate_membership(map(parsed, order), founder_key)
        assert membership.counted == {bytes.fromhex(each) for each in scenario["counted"]}
        for probe in scenario["probes"]:
            verdict = membership.judge(bytes.fromhex(probe["site"]), Hlc(*probe["hlc"]))
            assert (verdict or "acceptable") == probe["verdict"], probe
    signed = evaluate_records_untrusted(datas, mesh_id=bytes.fromhex(VECTORS["mesh_id"]), founder_key=founder_key)
    assert signed == membership


@pytest.mark.slow
@settings(max_examples=150, deadline=None, derandomize=True)
@given(record_sets(), st.randoms(use_true_random=False))
def test_membership_depends_only_on_the_set_of_records(records: list[Record], shuffler: random.Random) -> None:
    before = evaluate_membership(records, FOUNDER.public_key)
    again = records + records[:3]
    shuffler.shuffle(again)
    assert evaluate_membership(again, FOUNDER.public_key) == before


@pytest.mark.slow
@settings(max_examples=150, deadline=None, derandomize=True)
@given(record_sets())
def test_uncounted_records_have_no_effect(records: list[Record]) -> None:
    before = evaluate_membership(records, FOUNDER.public_key)
    counting = [each for each in records if each.record_id in before.counted]
    assert evaluate_membership(counting, FOUNDER.public_key) == before


@pytest.mark.slow
@settings(max_examples=150, deadline=None, derandomize=True)
@given(record_sets())
def test_spans_agree_with_judge(records: list[Record]) -> None:
    membership = evaluate_membership(records, FOUNDER.public_key)
    for site, member in membership.by_site.items():
        for physical in range(15):
            hlc = Hlc(physical, 0)
            inside = any(
                (above is None or hlc > above) and (up_to is None or hlc <= up_to) for above, up_to in member.spans()
            )
            assert inside == (membership.judge(site, hlc) is None)


@pytest.mark.slow
@settings(max_examples=150, deadline=None, derandomize=True)
@given(record_sets(), record_sets())
def test_newly_accepted_spans_are_detected(first: list[Record], second: list[Record]) -> None:
    before = evaluate_membership(first, FOUNDER.public_key)
    after = evaluate_membership(first + second, FOUNDER.public_key)
    for site, member in after.by_site.items():
        gained = any(
            after.judge(site, hlc) is None and before.judge(site, hlc) is not None
            for hlc in (Hlc(physical, logical) for physical in range(15) for logical in (0, 1))
        )
        assert acceptable_beyond(member, before.by_site.get(site)) >= gained
        assert not acceptable_beyond(member, member)


@settings(max_examples=100, deadline=None, derandomize=True)
@given(record_sets())
def test_an_introduction_is_enough_to_prove_membership(records: list[Record]) -> None:
    membership = evaluate_membership(records, FOUNDER.public_key)
    by_id = {each.record_id: each for each in records}
    for site in membership.by_site:
        shown = [each.data for each in introduction(membership, by_id, site)]
        alone = evaluate_records_untrusted(shown, mesh_id=MESH_ID, founder_key=FOUNDER.public_key)
        assert alone.key_of(site) == membership.key_of(site)


def test_a_junior_cannot_affect_a_senior() -> None:
    first, second = SITES[1], SITES[2]
    base = [*founding(first), vouch(first, second, 2), role(first, second, 2)]
    hostile = [
        role(second, first, 3, "reader"),
        retirement(second, first, 3, cutoff=0),
        role(second, FOUNDER, 3, "reader"),
        retirement(second, FOUNDER, 3, cutoff=0),
        retirement(FOUNDER, FOUNDER, 3, cutoff=0),
        vouch(first, FOUNDER, 3, "founder"),
    ]
    assert walked(*base, *hostile) == walked(*base)


def test_the_founder_is_not_a_member_but_can_always_sign() -> None:
    membership = walked(*founding(SITES[1]))
    assert [member.site for member in membership.members()] == [SITES[1].site]
    assert membership.key_of(FOUNDER.site) == FOUNDER.public_key
    assert membership.may_sign(FOUNDER.site, Hlc(2**63, 0))
    assert membership.judge(FOUNDER.site, Hlc(5, 0)) is None


def test_role_and_retirement_bounds() -> None:
    device, other = SITES[1], SITES[2]
    membership = walked(
        *founding(device, 1),
        vouch(device, other, 2, "phone"),
        role(device, other, 5, "reader"),
        retirement(device, other, 9, cutoff=8),
    )
    judged = {physical: membership.judge(other.site, Hlc(physical, 0)) for physical in (0, 5, 6, 8, 9)}
    assert judged == {0: None, 5: None, 6: "role", 8: "role", 9: "retired-signer"}
    assert membership.retired(other.site) == Hlc(8, 0)
    assert membership.key_of(other.site) == other.public_key
    assert not membership.is_peer(other.site, other.public_key)
    assert membership.is_peer(device.site, device.public_key)
    assert not membership.is_peer(device.site, other.public_key)
    assert not membership.may_sign(other.site, Hlc(10, 0))
    assert membership.latest_about(other.site) == Hlc(9, 0)


def test_three_hundred_members_are_evaluated_quickly() -> None:
    device = site_key(1)
    records = founding(device)
    for number in range(2, 302):
        member = site_key(number)
        records += [vouch(device, member, number), role(device, member, number, "member")]
    parsed_records = [parsed(each) for each in records]
    started = time.thread_time()
    membership = evaluate_membership(parsed_records, FOUNDER.public_key)
    assert time.thread_time() - started < 0.5
    assert len(membership.members()) == 301
