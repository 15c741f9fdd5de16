"""The advice on opening a whole file, for every combination of what is known about the other devices."""

from itertools import combinations, product
from typing import NamedTuple

import pytest

from meshnode.admin.status.advice import with_advice
from meshnode.api.views.common import AdoptedFileView, DeviceStateView, PeerView, Status
from meshnode.model.schema_records import DatabaseState

HOUR_MS = 3_600_000
NOW_MS = 100 * HOUR_MS
INVITATION = "You may open it here."


class Device(NamedTuple):
    state: str | None  # None if its record cannot be read
    contact: str
    is_open: bool
    delivery: str
    role: str

    @property
    def can_write(self):
        return self.role == "member" and self.state not in ("not added", "released")

    @property
    def is_sending(self):
        return self.role != "retired" and self.delivery in ("ahead", "incoming", "awaits_backlog")

    @property
    def is_evidence(self):
        is_live = self.contact in ("direct", "live relay") and self.delivery != "stuck"
        return not self.is_sending and (
            not self.can_write or (is_live and self.state == "current" and not self.is_open)
        )

    @property
    def predicts_conflict(self):
        is_in_use = self.is_open or self.state in ("open", "unsent changes", "conflict")
        return self.is_sending or (self.can_write and is_in_use)


DEVICES = [
    each
    for each in map(
        Device._make,
        product(
            [*map(str, DatabaseState), "of a later release", None],
            ["direct", "live relay", "old relayed report", "off"],
            [False, True],
            ["", "ahead", "incoming", "awaits_backlog", "stuck"],
            ["member", "reader", "retired"],
        ),
    )
    if not each.is_open or each.state in ("open", "behind", "conflict")
]


def advise(devices, file=None, **node):
    peers, reports = [], []
    for name, each in zip(("lap", "desk"), devices, strict=False):
        linked, is_relayed = each.contact == "direct", "relay" in each.contact
        facts = {each.delivery: True} if each.delivery else {}
        facts |= {"via": "relay", "reported_ms": NOW_MS} if is_relayed else {}
        facts |= {"retired": True, "role": "member"} if each.role == "retired" else {"role": each.role}
        peers.append(PeerView(site=name, short=name, name=name, linked=linked, last_seen_ms=HOUR_MS, **facts))
        if each.state:
            via = "relay" if each.contact == "live relay" else ""
            reports.append(DeviceStateView(name, name, linked, each.state, NOW_MS - 3 * HOUR_MS, each.is_open, via))
    view = AdoptedFileView(database="app.db", whole=True, devices=reports, **{"may_open": True} | (file or {}))
    names = dict.fromkeys(("site", "short", "name", "mesh_tag", "home", "database"), "")
    return with_advice(view, Status(peers=peers, **{"running": True} | names | node), NOW_MS)


def check(*devices):
    view = advise(devices)
    assert (view.advice == INVITATION) == all(each.is_evidence for each in devices), devices
    assert view.may_open == (not any(each.predicts_conflict for each in devices)), devices
    assert view.advice.startswith("You may open it here" if view.may_open else "Do not open it here yet: "), devices
    named = [name in view.advice for name in ("lap", "desk")][: len(devices)]
    if view.may_open:
        assert named == [not each.is_evidence for each in devices], devices
    else:
        assert any(is_named and each.predicts_conflict for is_named, each in zip(named, devices, strict=True)), devices
    return view


def test_one_other_device():
    for device in DEVICES:
        view = check(device)
        if view.may_open and not device.is_evidence and device.state:
            assert "3 h ago" in view.advice, device  # not the moment at which a relay passed it on


def test_two_other_devices():
    quiet = [each for each in DEVICES if each.role == "member" and not each.delivery]
    for pair in combinations(quiet, 2):
        check(*pair)
    for pair in product(DEVICES, [Device("current", contact, False, "", "member") for contact in ("direct", "off")]):
        check(*pair)


@pytest.mark.parametrize(
    ("file", "node", "may_open", "start"),
    [
        ({"may_open": False}, {}, False, "Do not open"),
        ({"may_open": False, "own_state": "in use"}, {}, False, "Close it here"),
        ({}, {"running": False}, False, "Start the node"),
        ({}, {"disk_full": True}, False, "Do not open"),
        ({}, {"folder_unread": ["lap"]}, False, "Do not open"),
        ({"has_new_format": True}, {}, True, "Its format has changed"),
        ({"held_by": "x (process 1)"}, {}, True, f"{INVITATION} At the moment, x (process 1) has it open here."),
    ],
)
def test_this_device(file, node, may_open, start):
    view = advise([Device("current", "direct", False, "", "member")], file, **node)
    assert (view.may_open, view.advice[: len(start)]) == (may_open, start)
