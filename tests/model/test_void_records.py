"""What a void record can and cannot cancel (protocol §16)."""

from support.records import FOUNDER, MESH_ID, founding, site_key, vouch

from meshnode.codec.digest import blake3_256
from meshnode.model.hlc import Hlc
from meshnode.model.introduction import evaluate_records_untrusted
from meshnode.model.record import Retirement, Role, Void, seal_record

A, B = site_key(1), site_key(2)
INSIDE = Hlc(150, 3)
VOID = seal_record(A, MESH_ID, Void(100, 200, 5, Hlc(50, 0)))


def membership(*signed):
    records = [*founding(A), vouch(A, B, 10), VOID, *(seal_record(key, MESH_ID, body) for key, body in signed)]
    return evaluate_records_untrusted(records, mesh_id=MESH_ID, founder_key=FOUNDER.public_key)


def test_a_void_covers_only_its_signers_readings_in_the_range():
    result = membership()
    assert {result.judge(A.site, Hlc(*hlc)) for hlc in [(100, 0), (200, 5)]} == {"voided"}
    assert {result.judge(A.site, Hlc(*hlc)) for hlc in [(99, 0), (201, 0), (150, 6)]} == {None}
    assert result.judge(B.site, INSIDE) is None
    assert result.skip_voids(A.site, INSIDE) == (150, 6)


def test_a_void_cancels_a_role_but_not_a_retirement_or_stepping_down():
    assert membership((A, Role(B.site, "reader", INSIDE))).by_site[B.site].role == "member"
    assert membership((A, Role(A.site, "reader", INSIDE))).by_site[A.site].role == "reader"
    assert membership((A, Retirement(B.site, INSIDE, (), INSIDE))).retired(B.site) == INSIDE


def test_a_retired_device_cannot_void_its_history():
    def retired(*honours):
        return membership((FOUNDER, Retirement(A.site, Hlc(300, 0), honours, Hlc(300, 0))))

    assert retired().judge(A.site, INSIDE) is None
    assert retired(blake3_256(VOID)).judge(A.site, INSIDE) == "voided"
