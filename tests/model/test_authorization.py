"""A record is signed only if it would take effect, and the error names who could sign it (protocol §9)."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st
from support.mesh_context import NodeStore, TestTime
from support.record_sets import SITES, record_sets
from support.records import FOUNDER, MESH_ID, founding, parsed, role, site_key, vouch

from meshnode.engine.members.authority import honoured, issue_retirement, issue_role, issue_vouch
from meshnode.errors import MembershipError
from meshnode.limits import HONOURED_RECORDS, RECORD_BYTES
from meshnode.model.authorization import RecordBody, cannot_issue_reason, eligible_signers
from meshnode.model.hlc import Hlc
from meshnode.model.membership import Membership, evaluate_membership
from meshnode.model.record import Record, Retirement, Role, Vouch, seal_record
from meshnode.model.site import SiteKey

FIRST, SECOND, THIRD, FOURTH = (site_key(number) for number in range(1, 5))
LATE = Hlc(20, 0)  # above all that `record_sets` issues


@pytest.fixture
def device(tmp_path: Path) -> Iterator[NodeStore]:
    device = NodeStore(tmp_path / "a.db", FIRST, TestTime())
    device.add(*founding(FIRST))
    yield device
    device.context.db.close()


@st.composite
def bodies(draw: st.DrawFn) -> RecordBody:
    """Generate a record body to sign."""
    subject: SiteKey = draw(st.sampled_from(SITES))
    match draw(st.sampled_from(["vouch", "role", "retire"])):
        case "vouch":
            return Vouch(subject.site, subject.public_key, "device", LATE)
        case "role":
            return Role(subject.site, draw(st.sampled_from(["authority", "member", "reader"])), LATE)
        case _:
            return Retirement(subject.site, Hlc(draw(st.integers(0, 20)), 0), (), LATE)


def standing(membership: Membership) -> dict[bytes, object]:
    """Return the observable state of a membership."""
    return {
        site: (each.public_key, each.role, each.cutoff, each.path is None, each.spans())
        for site, each in membership.by_site.items()
    }


@pytest.mark.slow
@settings(max_examples=400, deadline=None, derandomize=True)
@given(record_sets(), st.sampled_from(SITES), bodies())
def test_a_record_is_refused_exactly_when_it_would_have_no_effect(
    records: list[Record], signer: SiteKey, body: RecordBody
) -> None:
    before = evaluate_membership(records, FOUNDER.public_key)
    if isinstance(body, Retirement):  # an already retired site keeps its honoured records
        member = before.by_site.get(body.site)
        assume(member is None or member.cutoff is None or not member.honours)
    record = parsed(seal_record(signer, MESH_ID, body))
    after = evaluate_membership([*records, record], FOUNDER.public_key)
    why = cannot_issue_reason(before, signer.site, body)
    if why is None:
        assert record.record_id in after.counted
    else:
        assert standing(after) == standing(before), why
    for each in eligible_signers(before, body):
        able = next(key for key in SITES if key.site == each.site)
        by_them = parsed(seal_record(able, MESH_ID, body))
        assert by_them.record_id in evaluate_membership([*records, by_them], FOUNDER.public_key).counted


def test_a_refusal_names_the_eligible_signers(device: NodeStore) -> None:
    context = device.context
    device.add(vouch(FIRST, SECOND, 2, "second"), role(FIRST, SECOND, 2), vouch(FIRST, THIRD, 2, "third"))
    for attempt, says in (
        (lambda tx: issue_role(context, tx, FIRST.site, "reader", signer=SECOND), "senior to 'second'"),
        (lambda tx: issue_retirement(context, tx, FIRST.site, signer=SECOND), "recovery key"),
        (lambda tx: issue_vouch(context, tx, FOURTH.public_key, "x", signer=THIRD), "'third'.*not an authority"),
        (lambda tx: issue_role(context, tx, FOURTH.site, "reader"), "not a member"),
        (lambda tx: issue_retirement(context, tx, FOUNDER.site), "recovery key"),
    ):
        with pytest.raises(MembershipError, match=says) as refused:
            device.run(attempt)
        assert str(refused.value).startswith("membership not changed")
    device.run(lambda tx: issue_retirement(context, tx, THIRD.site))
    for signer in (None, FOUNDER):
        with pytest.raises(MembershipError, match=r"retired.*new device"):
            device.run(lambda tx, signer=signer: issue_vouch(context, tx, THIRD.public_key, "x", signer=signer))  # type: ignore[misc]
        with pytest.raises(MembershipError, match="already"):
            device.run(lambda tx, signer=signer: issue_retirement(context, tx, THIRD.site, signer=signer))  # type: ignore[misc]


def test_a_retirement_honours_earlier_records_up_to_the_size_limit(device: NodeStore) -> None:
    context = device.context
    now = device.time.now_ms
    device.add(vouch(FIRST, SECOND, now - 100), role(FIRST, SECOND, now - 100))
    before, after = vouch(SECOND, THIRD, now - 60), vouch(SECOND, FOURTH, now - 20)
    device.add(before, after)
    device.run(lambda tx: issue_retirement(context, tx, SECOND.site, cutoff=Hlc(now - 50, 0)))
    assert THIRD.site in context.membership.by_site
    assert FOURTH.site not in context.membership.by_site


def test_a_retirement_fits_even_if_the_site_flooded_records(device: NodeStore) -> None:
    context = device.context
    device.add(vouch(FIRST, SECOND, 2), role(FIRST, SECOND, 2))
    first = vouch(SECOND, THIRD, 3)
    device.add(first)
    device.add(*(vouch(SECOND, site_key(1000 + number), 4) for number in range(HONOURED_RECORDS + 10)))
    kept = device.run(lambda tx: honoured(context, tx, SECOND.site, Hlc(10, 0)))
    assert len(kept) == HONOURED_RECORDS
    data = device.run(lambda tx: issue_retirement(context, tx, SECOND.site))
    assert RECORD_BYTES - 1024 < len(data) <= RECORD_BYTES
    assert THIRD.site in context.membership.by_site
