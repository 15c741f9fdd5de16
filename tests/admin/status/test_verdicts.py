"""All indicators agree on every combination of evidence. `test_evidence.py` brings some about on real nodes."""

import itertools
import random
import re
from types import SimpleNamespace as Stub

import pytest

from meshnode.admin.doctor import service as doctor
from meshnode.admin.status import service
from meshnode.admin.status.metrics import state_metrics
from meshnode.admin.status.rules import RULES
from meshnode.admin.status.summary import in_brief, table_states, with_states
from meshnode.admin.status.verdicts import judge, verdicts
from meshnode.admin.status.wait_result import wait_result, with_unsent
from meshnode.api.views.common import (
    AdoptedFileView,
    AvailableDatabaseView,
    BlobsView,
    ConflictCounts,
    DeviceStateView,
    FailureView,
    GroupView,
    LaggingView,
    PeerView,
    Status,
    WaitResult,
)
from meshnode.api.views.reconcile import VerifyReport
from meshnode.api.views.table_warnings import TableWarning
from meshnode.control.web.dashboard import state_of
from meshnode.control.web.display.badges import badge_of
from meshnode.model.schema_records import DatabaseState

GOOD, BUSY, BAD = "up to date", "syncing", "needs attention"
NOW_MS = 10 * 3_600_000
JARGON = re.compile(r"`|\bpeer|large value|set_online|\bport\b|\d+\.\d+\.\d+\.\d+|[{}]")


def warning(code):
    return [TableWarning(code=code, database="app.db", table="t")]


def peer(**fields):
    return {"peer": fields}


def file(**fields):
    return {"file": fields}


def there(state, *, whole=True, linked=True, **fields):
    return {"there": {"state": state, **fields}} | file(whole=whole) | peer(linked=linked)


MISMATCH = Stub(table="t", kind="column", site="1", fix_elsewhere=False, message="t")
NO_TABLE = Stub(table="t", kind="table", site="1", name="lap", fix_elsewhere=True, message="it lacks t")
UNAPPLIED = GroupView(site="0", name="desk", table="t", side="behind")
REJECTED = LaggingView(site="1", name="lap", table="t", reason="rejected", known=(1, 0))
RELAYED = AvailableDatabaseView(tables=["u"], devices=["lap"], states=[DeviceStateView("1", "lap", True, "paused")])

# The facts; the state in `status`, the dashboard and `SyncStatus`; the file's state; what `wait` does; what `verify`
# does if the stores are equal; and the check of `doctor` that warns.
SITUATIONS = [
    ({}, GOOD, GOOD, "passes", "passes", ""),
    ({"retired": True}, BAD, "not syncing", "fails", "passes", "membership"),
    ({"role": "none"}, BAD, "not syncing", "fails", "passes", "membership"),
    ({"asking": [Stub(name="new", short="2")]}, BAD, GOOD, "passes", "passes", "membership"),
    ({"disk_full": True}, BAD, "not syncing", "fails", "passes", "disk"),
    ({"failures": [FailureView(work="w", error="e")]}, BAD, "failed", "fails", "passes", "node"),
    ({"failures": [FailureView(work="w", database="app.db", error="e")]}, BAD, "failed", "fails", "passes", "node"),
    ({"publishing": False}, BAD, "not syncing", "names it", "names it", "identity"),
    ({"enabled": False}, BAD, "not syncing", "names it", "names it", "links"),
    ({"online": False}, BAD, "not syncing", "names it", "names it", "links"),
    ({"online": False, "network_problem": "port 7"}, BAD, "not syncing", "names it", "names it", "links"),
    ({"folder_problem": "/mnt"}, BAD, GOOD, "names it", "names it", "links"),
    ({"running": False}, BAD, "not syncing", "passes", "passes", "node"),
    ({"restart_required": ["port"]}, BAD, GOOD, "passes", "passes", "config"),
    ({"clock_warning": "late"}, BAD, GOOD, "names it", "names it", "clock"),
    ({"unusable": {"t": "no key"}}, BAD, GOOD, "names it", "names it", "schema"),
    ({"unsigned_columns": {"t": ["c"]}}, BAD, GOOD, "fails", "passes", "schema"),
    ({"withheld": {"t": 2}}, GOOD, GOOD, "names it", "names it", ""),
    ({"mismatches": [MISMATCH]}, BAD, GOOD, "names it", "passes", "schema"),
    ({"waiting": {"t": 1}}, BAD, GOOD, "names it", "names it", "held"),
    ({"lagging": [REJECTED]}, BAD, GOOD, "names it", "names it", "held"),
    ({"unfinished": "merging"}, BUSY, GOOD, "fails", "passes", ""),
    ({"blobs": BlobsView(missing=1)}, BUSY, BUSY, "fails", "passes", ""),
    ({"blobs": BlobsView(missing=1, problem="no room")}, BAD, BUSY, "fails", "passes", "held"),
    ({"conflicts": ConflictCounts(certain=1, cards=1)}, BAD, GOOD, "names it", "names it", "conflicts"),
    ({"available": [RELAYED]}, BUSY, GOOD, "fails", "fails", "adopted"),
    (peer(linked=False, needs_upgrade=True), BAD, "needs upgrade", "fails", "passes", "links"),
    (peer(stuck=True), BAD, "stalled", "fails", "passes", "streams"),
    (peer(differences=["t differs"]), BAD, "incomplete", "fails", "passes", "streams"),
    (peer(groups=[UNAPPLIED]) | {"mismatches": [NO_TABLE]}, BUSY, "tables differ", "names it", "names it", ""),
    (peer(behind=1), BUSY, BUSY, "fails", "passes", ""),
    (peer(unconfirmed=1), BUSY, BUSY, "fails", "passes", ""),
    (peer(incoming=1), BUSY, BUSY, "fails", "passes", ""),
    (peer(linked=False), GOOD, GOOD, "names it", "passes", ""),
    (peer(linked=False, behind=1), BUSY, "waiting", "fails", "passes", ""),
    (peer(linked=False, ahead=1), BUSY, "waiting", "fails", "passes", ""),
    (peer(linked=False, behind=1, relay="nas"), BUSY, BUSY, "fails", "passes", ""),
    (peer(linked=False, behind=1, in_folder=True), BUSY, "waiting", "fails", "passes", ""),
    (peer(linked=False, behind=1) | {"reachable": False}, BUSY, "waiting", "fails", "passes", ""),
    (peer(linked=False) | {"folder_unread": ["1"]}, BUSY, BUSY, "fails", "passes", ""),
    (peer(linked=False) | {"sync_folder": "/mnt"}, BUSY, BUSY, "fails", "passes", ""),
    (file(own_state="paused", problem="gone"), BAD, "paused", "fails", "fails", "adopted"),
    (file(own_state="incomplete", problem="no table"), BAD, "incomplete", "fails", "fails", "adopted"),
    (file(own_state="in use", problem="locked"), BUSY, "in use", "fails", "fails", "adopted"),
    (file(own_state="conflict", problem="two sides"), BUSY, "conflict", "fails", "fails", ""),
    (file(own_state="syncing", problem="a large value has not arrived"), BUSY, BUSY, "fails", "fails", ""),
    (file(own_state=""), BUSY, BUSY, "fails", "fails", ""),
    (file(unfinished="not read"), BUSY, BUSY, "fails", "passes", ""),
    (file(lacking=["k"]), BUSY, "tables differ", "names it", "names it", "schema"),
    (file(tables=["t"]) | {"mismatches": [MISMATCH]}, BAD, "tables differ", "names it", "passes", "schema"),
    ({"mismatches": [NO_TABLE]}, GOOD, GOOD, "names it", "names it", ""),
    (file(unsigned=1), BUSY, BUSY, "fails", "passes", ""),
    (file(pending=1), BUSY, BUSY, "fails", "passes", ""),
    (file(unsigned=1) | {"role": "reader"}, BUSY, "waiting", "names it", "names it", ""),
    (file(left_behind="rows", warnings=warning("float-key")), BAD, "incomplete", "fails", "fails", "adopted"),
    (file(left_behind="tables", warnings=warning("no-key")), BAD, GOOD, "names it", "names it", "adopted"),
    (file(left_behind="tables", unsyncable=["log"]), GOOD, GOOD, "names it", "names it", ""),
    (file(warnings=warning("unkept-reference")), GOOD, GOOD, "names it", "names it", ""),
    (file(versions=["2"]), BAD, "versions differ", "names it", "fails", "schema"),
    (file(versions=["2"], needs_upgrade=True), BAD, "versions differ", "names it", "fails", "schema"),
    (file(versions=["2"], versions_elsewhere=["2"]), BUSY, "versions differ", "names it", "fails", "schema"),
    (there("current"), GOOD, GOOD, "passes", "passes", ""),
    (there("current", left_behind="rows"), BAD, "incomplete", "fails", "fails", "adopted"),
    (there("current", left_behind="rows", linked=False), BAD, "incomplete", "fails", "fails", "adopted"),
    (there("current", left_behind="tables"), GOOD, GOOD, "names it", "names it", ""),
    (there("not added"), GOOD, GOOD, "names it", "names it", ""),
    (there("released"), GOOD, GOOD, "names it", "names it", ""),
    (there("unknown"), BUSY, "waiting", "fails", "fails", "adopted"),
    (there("open"), GOOD, GOOD, "names it", "names it", ""),
    (there("open", whole=False), BUSY, BUSY, "fails", "fails", "adopted"),
    (there("behind"), BUSY, BUSY, "fails", "fails", "adopted"),
    (there("behind", is_open=True), BUSY, BUSY, "fails", "fails", "adopted"),
    (there("behind", linked=False), GOOD, GOOD, "names it", "names it", ""),
    (there("unsent changes", linked=False), BUSY, BUSY, "fails", "fails", "adopted"),
    (there("unsent changes", whole=False), BUSY, BUSY, "fails", "fails", "adopted"),
    (there("conflict"), BUSY, "conflict", "fails", "fails", "adopted"),
    (there("paused"), BUSY, "waiting", "fails", "fails", "adopted"),
    (there("other mode"), BUSY, "waiting", "fails", "fails", "adopted"),
]


def status_of(facts):
    """Return the status of a device with one file and one other device. By default, all is well."""
    facts = dict(facts)
    lap = PeerView(site="1", short="1", name="lap", role="member", **{"linked": True} | facts.pop("peer", {}))
    report = DeviceStateView("1", "lap", lap.linked, **facts.pop("there", {"state": "current"}))
    view = AdoptedFileView(database="app.db", devices=[report], **{"own_state": GOOD} | facts.pop("file", {}))
    names = dict.fromkeys(("site", "short", "name", "mesh_tag", "home", "database"), "")
    return with_states(Status(**{"running": True, "peers": [lap], "files": [view]} | names | facts), NOW_MS)


def outcome(succeeds, *remarks):
    return "fails" if not succeeds else "names it" if any(remarks) else "passes"


@pytest.mark.parametrize(("facts", "state", "of_file", "of_wait", "of_verify", "check"), SITUATIONS)
def test_every_indicator(facts, state, of_file, of_wait, of_verify, check):
    status = status_of(facts)
    assert (status.state, status.files[0].state) == (state, of_file)

    waited = wait_result(status, status.peers, NOW_MS)
    remarks = waited.notes, waited.problems, waited.versions, waited.mismatches, waited.unreached
    assert outcome(waited.complete, *remarks) == of_wait

    stores = VerifyReport(site="1", short="1", name="lap", up_to=(0, 0), equal=True, fault=False)
    verified = service.with_verdicts(stores, status)
    assert outcome(verified.equal, verified.notes) == of_verify

    trouble = verdicts(status, doctor.TROUBLE)
    assert [each.name for each in doctor.CHECKS if doctor.with_verdicts(each.name, [], trouble, 0)] == check.split()


def test_every_rule_and_state_has_a_situation():
    statuses = [status_of(facts) for facts, *_ in SITUATIONS]
    assert {each.code for status in statuses for each in judge(status)} == set(RULES)
    assert {each.state for status in statuses for view in status.files for each in view.devices} == set(DatabaseState)


def combined(situations):
    facts = {}
    for each, *_ in situations:
        for name, value in each.items():
            facts[name] = facts.get(name, {}) | value if name in ("peer", "file") else value
    if "file" in facts:  # warnings add up
        facts["file"]["warnings"] = [one for each, *_ in situations for one in each.get("file", {}).get("warnings", [])]
    return facts


def combinations():
    yield from itertools.combinations_with_replacement(SITUATIONS, 2)
    chance = random.Random(0)
    for _ in range(1000):
        yield chance.sample(SITUATIONS, chance.randint(3, 6))


def is_change_missing(status):
    """Judge the raw facts, without the product's rules."""
    (lap,), (view,) = status.peers, status.files
    (report,) = view.devices
    is_owed = lap.behind or lap.unconfirmed or lap.ahead or lap.incoming or lap.stuck or lap.differences
    is_held_here = view.problem or view.unfinished or view.left_behind == "rows" or status.unsigned_columns
    is_held_there = report.state in ("unsent changes", "paused", "conflict") or report.left_behind == "rows"
    return bool(is_owed or is_held_here or is_held_there or status.failures or status.blobs.missing)


def test_all_indicators_agree_on_every_combination_of_evidence():
    for situations in combinations():
        facts = combined(situations)
        status = status_of(facts)
        (lap,), (view,), brief = status.peers, status.files, in_brief(status)
        waited = wait_result(status, status.peers, NOW_MS)
        live = wait_result(status, status.peers, NOW_MS, live_only=True)
        sent = with_unsent(WaitResult(complete=True, members=1), status)
        is_good = status.state == GOOD

        assert brief.state == status.state, facts
        assert status.summary.startswith("Up to date") == brief.text.startswith("Up to date") == is_good, facts
        assert (state_of(status).kind in ("good", "idle")) == is_good, facts
        (gauge,) = (each for each in state_metrics(status)[0].samples if each.value)
        assert gauge.labels == {"state": status.state.replace(" ", "-")}, facts
        assert bool(verdicts(status, doctor.TROUBLE)) != is_good, facts
        assert not JARGON.search(" ".join([brief.text, waited.text, *(each.text for each in brief.problems)])), facts

        if is_good:
            assert waited.complete, facts
            assert view.state == GOOD, facts
            assert lap.state in (GOOD, "offline"), facts
        if is_change_missing(status):
            assert (is_good, waited.complete) == (False, False), facts
        if view.problem or view.unfinished or view.left_behind == "rows":
            assert lap.state != GOOD, facts
        if waited.complete:
            assert sent.complete, facts
        if lap.linked:
            assert live.complete == waited.complete, facts
        if not (status.online and status.running) or status.retired:
            assert "good" not in (badge_of(view.state).kind, badge_of(table_states(status, ["u"])["u"]).kind), facts
        if view.devices[0].state == "current" and not lap.is_delivered:
            assert GOOD not in (view.state, lap.state, table_states(status, ["u"])["u"]) or status.retired, facts


def test_a_stalled_device_fails_only_a_wait_that_includes_it():
    assert wait_result(status_of(peer(stuck=True)), [], NOW_MS).complete


@pytest.mark.parametrize(
    ("fields", "state", "absence"),
    [
        ({"confirmed_ms": NOW_MS - 3 * 3_600_000}, "offline", "last synced 3 h ago"),
        ({"confirmed_ms": NOW_MS - 5_000, "via": "nas"}, "offline", "last synced just now"),
        ({"via": "nas", "relay": "nas"}, GOOD, "reached through nas"),
    ],
)
def test_an_absent_device_that_has_confirmed_everything_is_named(fields, state, absence):
    status = status_of(peer(linked=False, **fields))
    assert status.summary == f"Up to date, apart from any new changes on lap ({absence})."
    assert (status.peers[0].state, wait_result(status, status.peers, NOW_MS).unreached) == (state, ["lap"])
