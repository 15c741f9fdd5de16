"""Producing and verifying the proof that a site is retired (protocol §9.5)."""

from pathlib import Path

import pytest
from hypothesis import given, settings
from support.mesh_context import NodeStore, TestTime
from support.record_sets import record_sets
from support.records import FOUNDER, MESH_ID, founding, retirement, role, sealed, site_key, vouch

from meshnode.engine.members.authority import issue_retirement
from meshnode.engine.members.membership import accept_retirement_untrusted, load_retirement_proof
from meshnode.model.hlc import Hlc
from meshnode.model.introduction import evaluate_records_untrusted, retirement_proof
from meshnode.model.membership import evaluate_membership
from meshnode.model.record import Record, Retirement

FIRST, SECOND, THIRD, FOURTH = (site_key(number) for number in range(1, 5))


@pytest.mark.slow
@settings(max_examples=150, deadline=None, derandomize=True)
@given(record_sets())
def test_a_retired_site_gets_proof_of_its_retirement(records: list[Record]) -> None:
    membership = evaluate_membership(records, FOUNDER.public_key)
    by_id = {each.record_id: each for each in records}
    own_vouches = {site: by_id[each.admitted].data for site, each in membership.by_site.items()}
    for site, member in membership.by_site.items():
        shown = [each.data for each in retirement_proof(membership, by_id, site)]
        if member.cutoff is None:
            continue
        # The records that it had on joining, plus the proof.
        told = evaluate_records_untrusted([own_vouches[site], *shown], mesh_id=MESH_ID, founder_key=FOUNDER.public_key)
        if site in told.by_site:
            assert told.retired(site) is not None
            assert told.retired(site) >= member.cutoff  # type: ignore[operator]


def test_a_device_accepts_its_retirement_only_with_proof(tmp_path: Path) -> None:
    device = NodeStore(tmp_path / "a.db", FIRST, TestTime())
    device.add(*founding(FIRST), vouch(FIRST, SECOND, 2), role(FIRST, SECOND, 2), vouch(FIRST, THIRD, 2))
    theirs = NodeStore(tmp_path / "b.db", SECOND, device.time)
    theirs.add(*founding(FIRST), vouch(FIRST, SECOND, 2))
    by_nobody = [
        retirement(THIRD, SECOND, 5, cutoff=4),
        vouch(THIRD, FOURTH, 5),
        sealed(FIRST, Retirement(SECOND.site, Hlc(4, 0), (), Hlc(5, 0)), bytes(16)),
        b"no record",
    ]
    kept = theirs.run(
        lambda tx: accept_retirement_untrusted(theirs.context, tx, by_nobody, site=theirs.context.site, peer=THIRD.site)
    )
    assert not kept
    assert theirs.context.membership.retired(SECOND.site) is None
    device.run(lambda tx: issue_retirement(device.context, tx, SECOND.site))
    proof = device.run(lambda tx: load_retirement_proof(device.context, tx, SECOND.site))
    assert theirs.run(
        lambda tx: accept_retirement_untrusted(theirs.context, tx, proof, site=theirs.context.site, peer=FIRST.site)
    )
    assert theirs.context.membership.retired(SECOND.site) is not None
    assert theirs.notices() == {"own-retirement": 1}
    theirs.context.db.close()
    device.context.db.close()
