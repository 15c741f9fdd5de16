"""Display logic of the Devices page: states, permissions, invites and QR codes."""

from xml.etree import ElementTree

import msgspec
import pytest
import segno
from support.crowd import Crowd, crowd, member
from support.dashboard import peer

from meshnode.api.views.members import is_only_authority
from meshnode.api.views.pairing import InvitedView
from meshnode.control.web.display import roster
from meshnode.control.web.display.qr import qr_of
from meshnode.control.web.display.texts import left
from meshnode.control.web.page_context import KEPT, Invites


def test_the_qr_code_is_black_on_white_and_scales_with_its_quiet_zone() -> None:
    text = "meshnode-invite:" + "abcdefghijklmnop234567" * 12
    drawing = ElementTree.fromstring(qr_of(text))
    size, _ = segno.make(text.upper(), error="l").symbol_size(border=4)
    assert (drawing.get("viewBox"), drawing.get("width")) == (f"0 0 {size} {size}", None)
    assert [(path.get("fill"), path.get("stroke")) for path in drawing] == [("#fff", None), (None, "#000")]


def test_member_states_and_ranks_have_labels() -> None:
    said = [roster.member_state(each).text for each in crowd(5).members_now]
    assert said == ["this device", "connected", "connected", "never connected", "disconnected", "retired"]
    assert [roster.rank_of(each) for each in crowd(1).members_now] == ["most senior", "seniority 2"]


def test_uneditable_member_has_a_reason() -> None:
    desk, lap, nas = Crowd([peer(0), peer(1)]).members_now
    senior = msgspec.structs.replace(lap, role="authority", seniority=1)
    junior = msgspec.structs.replace(desk, seniority=2)
    assert roster.cannot_edit_reason(nas, [desk, lap, nas]) == ""
    assert "`meshnode leave`" in roster.cannot_edit_reason(desk, [desk, lap, nas])
    assert "senior to this device" in roster.cannot_edit_reason(senior, [senior, junior, nas])
    assert roster.cannot_edit_reason(junior, [msgspec.structs.replace(desk, site="x", own=True), junior])
    assert "permanent" in roster.cannot_edit_reason(msgspec.structs.replace(nas, retired=True), [desk])


@pytest.mark.parametrize(
    ("own", "why"),
    [
        ({"role": "reader"}, "This device is a reader"),
        ({"role": "authority", "retired": True}, "This device was retired"),
        ({"own": False}, "This device is no longer in the mesh"),
    ],
    ids=["reader", "retired", "out"],
)
def test_non_authority_is_directed_to_the_authorities(own: dict[str, object], why: str) -> None:
    desk, *others = Crowd([peer(number) for number in range(5)]).members_now
    desk = msgspec.structs.replace(desk, seniority=None, **own)
    assert roster.cannot_manage_reason([desk, *others]).startswith(why)
    assert "`meshnode role DEVICE authority --recovery FILE`" in roster.cannot_manage_reason([desk, *others])
    able = [msgspec.structs.replace(each, seniority=at) for at, each in enumerate(others, 1)]
    assert roster.cannot_manage_reason([desk, *able]).endswith(
        "Manage devices on lap, nas, phone and 2 more. If a device is lost, open it here to retire it."
    )


def test_sole_authority_is_detected() -> None:
    desk, lap = Crowd([peer(0)]).members_now
    assert is_only_authority([desk, lap])
    assert not is_only_authority([desk])
    assert not is_only_authority([desk, msgspec.structs.replace(member(peer(0)), seniority=2)])


async def test_invite_states_are_cached_and_bounded() -> None:
    node, invites = Crowd(), Invites()
    for _ in range(KEPT + 3):
        invites.add(await node.invite())
    made = [each.id for each, _ in await invites.look(node)]
    assert (len(made), made[0]) == (KEPT, f"{KEPT + 3:02}" * 8)
    node.becomes = [InvitedView(state="joined")]
    await invites.look(node)
    node.becomes = [InvitedView(state="expired")]  # how the store reports a deleted invite
    assert {view.state for _, view in await invites.look(node)} == {"joined"}


def test_time_left() -> None:
    assert [left(ms, 0) for ms in (125_999, 9_000, -1)] == ["2:05", "0:09", "0:00"]
