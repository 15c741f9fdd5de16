"""Every situation against all six indicators. `whole_files/test_indicators.py` brings some about on real nodes."""

from types import SimpleNamespace as Stub

import pytest

from meshnode.api.views.common import (
    AdoptedFileView,
    BlobsView,
    ConflictCounts,
    DeviceStateView,
    LaggingView,
    PeerView,
    Status,
)
from meshnode.api.views.reconcile import VerifyReport
from meshnode.control.web.dashboard import state_of
from meshnode.features.doctor import service as doctor
from meshnode.features.status import service, wait
from meshnode.features.status.summary import in_brief, verdicts, with_states
from meshnode.features.status.verdicts import RULES, Effect
from meshnode.model.schema_records import DatabaseState

GOOD, BUSY, BAD = "up to date", "syncing", "needs attention"


def peer(**fields):
    return {"peers": [PeerView(site="1", short="1", name="lap", role="member", **{"linked": True} | fields)]}


def file(state=GOOD, **fields):
    return {"files": [AdoptedFileView(database="app.db", state=state, **fields)]}


def there(state, *, whole=True, linked=True):
    return file(whole=whole, devices=[DeviceStateView("1", "lap", linked, state)]) | peer(linked=linked)


MISMATCH = Stub(table="t", kind="column", site="1", fix_elsewhere=False, message="t")
REJECTED = LaggingView(site="1", name="lap", table="t", reason="rejected", known=(1, 0))
UNSYNCED = Stub(code="no-key", is_unsynced=True, text="t stays local", database="app.db", table="t")
REPEATED = Stub(code="repeated-key", is_unsynced=False, database="app.db", table="t")

# The facts; the state in `status`, the dashboard and `SyncStatus`; what `wait` does; what `verify` does if the stores
# are equal; and the check of `doctor` that warns.
SITUATIONS = [
    ({}, GOOD, "passes", "passes", ""),
    ({"retired": True}, BAD, "fails", "passes", "membership"),
    ({"role": "none"}, BAD, "fails", "passes", "membership"),
    ({"asking": [Stub(name="new", short="2")]}, BAD, "passes", "passes", "membership"),
    ({"disk_full": True}, BAD, "fails", "passes", "disk"),
    ({"publishing": False}, BAD, "names it", "names it", "identity"),
    ({"enabled": False}, BAD, "names it", "names it", "links"),
    ({"online": False}, BAD, "names it", "names it", "links"),
    ({"online": False, "network_problem": "no socket"}, BAD, "names it", "names it", "links"),
    ({"folder_problem": "/mnt"}, BAD, "names it", "names it", "links"),
    ({"running": False}, BAD, "passes", "passes", "node"),
    ({"restart_required": ["port"]}, BAD, "passes", "passes", "config"),
    ({"clock_warning": "late"}, BAD, "names it", "names it", "clock"),
    ({"unusable": {"t": "no key"}}, BAD, "names it", "names it", "schema"),
    ({"mismatches": [MISMATCH]}, BAD, "names it", "passes", "schema"),
    ({"waiting": {"t": 1}}, BAD, "names it", "names it", "held"),
    ({"lagging": [REJECTED]}, BAD, "names it", "names it", "held"),
    ({"blobs": BlobsView(missing=1, problem="no room")}, BAD, "fails", "passes", "held"),
    ({"conflicts": ConflictCounts(certain=1, cards=1)}, BAD, "names it", "names it", "conflicts"),
    (peer(stuck=True), BAD, "fails", "passes", "streams"),
    (peer(behind=1), BUSY, "fails", "passes", ""),
    (peer(linked=False), GOOD, "names it", "passes", ""),
    (file("paused", problem="gone"), BAD, "fails", "fails", "adopted"),
    (file("incomplete", problem="no table"), BAD, "fails", "fails", "adopted"),
    (file("in use", problem="locked"), BUSY, "fails", "fails", ""),
    (file(warnings=[UNSYNCED]), BAD, "names it", "names it", "adopted"),
    (file(warnings=[REPEATED]), GOOD, "names it", "names it", ""),
    (file("versions differ", versions=["2"]), BAD, "names it", "fails", "schema"),
    (file("versions differ", versions=["2"], versions_elsewhere=["2"]), BUSY, "names it", "fails", "schema"),
    (there("current"), GOOD, "passes", "passes", ""),
    (there("not added"), GOOD, "names it", "names it", ""),
    (there("released"), GOOD, "names it", "names it", ""),
    (there("unknown"), GOOD, "names it", "names it", ""),
    (there("open"), GOOD, "names it", "names it", ""),
    (there("open", whole=False), BUSY, "fails", "fails", "adopted"),
    (there("behind"), BUSY, "fails", "fails", "adopted"),
    (there("behind", linked=False), GOOD, "names it", "names it", ""),
    (there("unsent changes", linked=False), BUSY, "fails", "fails", "adopted"),
    (there("conflict"), BUSY, "fails", "fails", "adopted"),
    (there("paused"), BUSY, "fails", "fails", "adopted"),
    (there("other mode"), BUSY, "fails", "fails", "adopted"),
]


def status_of(facts):
    names = dict.fromkeys(("site", "short", "name", "mesh_tag", "home", "database"), "")
    return with_states(Status(**{"running": True} | names | peer() | facts))


def outcome(succeeds, *remarks):
    return "fails" if not succeeds else "names it" if any(remarks) else "passes"


@pytest.mark.parametrize(("facts", "state", "of_wait", "of_verify", "check"), SITUATIONS)
def test_every_indicator(facts, state, of_wait, of_verify, check):
    status = status_of(facts)
    brief = in_brief(status)
    assert status.state == brief.state == state
    assert state_of(status).kind in {GOOD: ("good", "idle"), BUSY: ("busy",), BAD: ("warn", "bad")}[state]
    assert "`" not in brief.text + "".join(each.text for each in brief.problems)

    waited = wait.with_verdicts(wait.wait_result(status.peers, live_only=False), status, status.peers)
    remarks = waited.notes, waited.problems, waited.versions, waited.mismatches, waited.unreached
    assert outcome(waited.complete, *remarks) == of_wait

    stores = VerifyReport(site="1", short="1", name="lap", up_to=(0, 0), equal=True, fault=False)
    verified = service.with_verdicts(stores, status)
    assert outcome(verified.equal, verified.notes) == of_verify

    trouble = verdicts(status, doctor.TROUBLE)
    assert [each.name for each in doctor.CHECKS if doctor.with_verdicts(each.name, [], trouble, 0)] == check.split()


def test_every_rule_and_state_has_a_situation():
    statuses = [status_of(facts) for facts, *_ in SITUATIONS]
    assert {each.problem.code for status in statuses for each in verdicts(status, ~Effect.NONE)} >= set(RULES)
    assert {each.state for status in statuses for view in status.files for each in view.devices} == set(DatabaseState)


def test_a_stalled_device_fails_only_a_wait_that_includes_it():
    status = status_of(peer(stuck=True))
    assert wait.with_verdicts(wait.wait_result([], live_only=False), status, []).complete


def test_status_and_wait_name_a_device_that_only_a_relay_has_reported():
    relay = PeerView(site="2", short="2", name="relay", role="member", linked=True)
    status = status_of({"peers": [*peer(linked=False, via="relay")["peers"], relay]})
    waited = wait.with_verdicts(wait.wait_result(status.peers, live_only=False), status, status.peers)
    assert waited.unreached == ["lap"]
    assert status.summary == "Up to date, apart from any new changes on lap (not connected)."
