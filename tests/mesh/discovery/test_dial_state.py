"""The dial plan explains why each target is or is not being dialed (protocol §11)."""

import pytest

from meshnode.errors import CloseCode
from meshnode.limits import ADDRESSES_PER_SITE
from meshnode.mesh.discovery.dial_plan import DialPlan
from meshnode.mesh.discovery.dial_state import Attempt, DialPolicy, DialReason, DialState, DialTarget
from meshnode.net.host.addresses import Address

SMALL, OWN, LARGE, OTHER = b"\x01" * 16, b"\x02" * 16, b"\x03" * 16, b"\x04" * 16
HERE, THERE = Address("10.0.0.1", 4747), Address("10.0.0.2", 4747)
POLICY = DialPolicy()


def plan_of(*members: bytes, **options: int) -> DialPlan:
    """Return a plan that always picks the longest backoff."""
    plan = DialPlan(OWN, lambda: 1.0, POLICY, **options)
    plan.set_members(members, 0.0)
    return plan


def begin(plan: DialPlan, now: float) -> Attempt:
    (attempt,) = plan.due(now)
    return attempt


def test_a_missing_address_is_reported() -> None:
    plan = plan_of(LARGE)
    assert plan.reasons(0.0)[LARGE].state is DialState.NO_ADDRESS
    plan.record_announcement(LARGE, b"", [HERE], 0.0)
    plan.forget_announcement(LARGE)
    assert plan.reasons(0.0)[LARGE].state is DialState.NO_ADDRESS


def test_the_larger_site_yields_to_the_smaller_and_says_so() -> None:
    plan = plan_of(SMALL)
    plan.record_announcement(SMALL, b"", [HERE], 10.0)
    assert plan.reasons(10.1)[SMALL] == DialReason(DialState.YIELDING, pytest.approx(0.4), 0, "", (HERE,))
    plan.failed(begin(plan, 10.5), 10.6, why="no answer")
    assert plan.reasons(10.6)[SMALL].state is DialState.WAITING
    plan.redial(SMALL, 20.0)
    assert plan.reasons(20.0)[SMALL].state is DialState.YIELDING
    plan.network_changed(20.0)
    assert plan.reasons(20.0)[SMALL].state is DialState.WAITING


def test_a_failure_reports_its_count_retry_time_and_error() -> None:
    plan = plan_of(LARGE)
    plan.record_announcement(LARGE, b"", [HERE], 0.0)
    plan.failed(begin(plan, 0.0), 0.0, why="first")
    attempt = begin(plan, 1.0)
    assert plan.reasons(1.0)[LARGE].state is DialState.DIALING
    plan.failed(attempt, 2.0, CloseCode.NOT_A_MEMBER, why="refused: not a member")
    told = plan.reasons(12.0)[LARGE]
    assert told == DialReason(DialState.WAITING, 2 * POLICY.lasting_s - 10.0, 2, "refused: not a member", (HERE,))
    assert plan.reasons(1000.0)[LARGE] == DialReason(DialState.QUEUED, 0.0, 2, "refused: not a member", (HERE,))


def test_a_link_and_its_close_reason_are_reported() -> None:
    plan = plan_of(LARGE)
    plan.linked(LARGE, 0.0)
    assert plan.reasons(0.0)[LARGE].state is DialState.LINKED
    plan.record_inbound_address(LARGE, HERE)
    plan.unlinked(LARGE, 5.0, CloseCode.LIMIT, "last connection closed: too many peers")
    told = plan.reasons(5.0)[LARGE]
    assert (told.state, told.failures, told.error) == (DialState.WAITING, 1, "last connection closed: too many peers")


def test_a_wrong_identity_is_reported_until_the_right_site_answers() -> None:
    plan = plan_of(LARGE)
    plan.record_announcement(LARGE, b"", [HERE, THERE], 0.0)
    attempt = begin(plan, 0.0)
    plan.record_wrong_identity(attempt, HERE, OTHER)
    assert plan.reasons(0.0)[LARGE].elsewhere == ((HERE, OTHER),)
    plan.succeeded(attempt, THERE, LARGE, 1.0)
    assert plan.reasons(1.0)[LARGE].elsewhere == ((HERE, OTHER),)
    plan.succeeded(begin(plan, 100.0), HERE, LARGE, 100.0)
    assert plan.reasons(100.0)[LARGE].elsewhere == ()


def test_wrong_identities_at_unused_addresses_are_dropped() -> None:
    target = DialTarget()
    for turn in range(40):
        target.seen = tuple(Address(f"10.{turn}.0.{each}", 1) for each in range(ADDRESSES_PER_SITE))
        for address in target.addresses():
            target.record_wrong_identity(address, OTHER)
        assert target.elsewhere == dict.fromkeys(target.seen, OTHER)


def test_a_non_member_is_not_a_target_even_if_linked() -> None:
    plan = plan_of(LARGE)
    assert OTHER not in plan.reasons(0.0)
    plan.linked(OTHER, 0.0)
    assert OTHER not in plan.reasons(0.0)


def test_targets_over_the_concurrency_limit_are_queued() -> None:
    sites = [b"\xff" + number.to_bytes(15, "big") for number in range(POLICY.at_once + 1)]
    plan = plan_of(*sites)
    for order, site in enumerate(sites):
        plan.record_announcement(site, b"", [Address(f"10.0.1.{order}", 1)], float(order))
    plan.due(100.0)
    assert plan.reasons(100.0)[sites[0]].state is DialState.DIALING
    assert plan.reasons(100.0)[sites[-1]].state is DialState.QUEUED


def test_a_distant_member_reports_the_link_limit() -> None:
    sites = [bytes([2, number]) + bytes(14) for number in range(1, 7)]
    plan = plan_of(*sites, max_links=2)
    for site in sites:
        plan.set_stored_addresses(site, [Address(f"10.0.2.{site[1]}", 1)], 0.0)
    for neighbour in sites[1:3]:  # our site is between these two
        plan.linked(neighbour, 0.0)
    assert plan.reasons(1.0)[sites[4]].state is DialState.NO_PLACE
    plan.unlinked(sites[2], 1.0)
    assert plan.reasons(1.0)[sites[4]].state is DialState.QUEUED


def test_an_address_given_by_the_operator_is_explained_too() -> None:
    plan = plan_of(LARGE)
    plan.set_static_peers([HERE], 0.0)
    plan.set_stored_addresses(LARGE, [HERE], 0.0)
    attempt, *_ = plan.due(0.0)
    other = LARGE if isinstance(attempt.target, Address) else HERE
    assert plan.reasons(0.0)[attempt.target].state is DialState.DIALING
    assert plan.reasons(0.0)[other].state is DialState.DOUBLED
    assert (set(plan.reasons(0.0)), plan.owners) == ({HERE, LARGE}, {})
    plan.succeeded(Attempt(HERE, None, (HERE,)), HERE, LARGE, 1.0)
    plan.linked(LARGE, 1.0)
    assert plan.owners == {HERE: LARGE}
    assert plan.reasons(1.0)[HERE].state is DialState.LINKED


def test_own_address_is_skipped_until_the_network_or_settings_change() -> None:
    plan = plan_of()
    plan.set_static_peers([HERE], 0.0)
    plan.failed(begin(plan, 0.0), 0.0, CloseCode.DUPLICATE, OWN, "that address is this node itself")
    assert (plan.reasons(9.0)[HERE].state, plan.due(9.0), plan.next_due()) == (DialState.OWN, [], None)
    plan.network_changed(10.0)
    plan.failed(begin(plan, 20.0), 20.0, CloseCode.DUPLICATE, OWN)
    assert plan.due(30.0) == []
    plan.set_static_peers([HERE, THERE], 40.0)
    assert {attempt.target for attempt in plan.due(41.0)} == {HERE, THERE}


def test_a_twin_is_not_mistaken_for_own_address() -> None:
    plan = plan_of()
    plan.set_static_peers([HERE], 0.0)
    plan.failed(begin(plan, 0.0), 0.0, CloseCode.TWIN, OWN)
    assert plan.reasons(1.0)[HERE].state is DialState.WAITING


def test_no_other_site_is_dialed_while_the_only_allowed_link_is_up() -> None:
    plan = plan_of(SMALL, LARGE, max_links=1)
    plan.linked(SMALL, 0.0)
    plan.set_stored_addresses(LARGE, [HERE], 0.0)
    plan.set_static_peers([THERE], 0.0)
    assert (plan.due(60.0), plan.next_due()) == ([], None)
    assert {plan.reasons(60.0)[name].state for name in (LARGE, THERE)} == {DialState.NO_PLACE}
    plan.unlinked(SMALL, 60.0)
    assert plan.due(61.0)


def test_only_the_remote_link_limit_counts_as_a_failure() -> None:
    plan = plan_of(SMALL, LARGE, max_links=1)
    plan.record_announcement(LARGE, b"", [HERE], 0.0)
    plan.failed(begin(plan, 0.0), 1.0, CloseCode.LIMIT, LARGE, "full", ours=True)
    told = plan.reasons(1.0)[LARGE]
    assert (told.state, told.failures, told.error, told.in_s) == (DialState.WAITING, 0, "", POLICY.settled_s)
    plan.linked(LARGE, 20.0)
    plan.unlinked(LARGE, 21.0, CloseCode.LIMIT, "the connection slot is needed", ours=True)
    assert (plan.reasons(21.0)[LARGE].failures, plan.reasons(21.0)[LARGE].error) == (0, "")
    plan.failed(begin(plan, 31.0), 31.0, CloseCode.LIMIT, LARGE, "full")
    assert (plan.reasons(31.0)[LARGE].failures, plan.reasons(31.0)[LARGE].error) == (1, "full")
