"""Each doctor check passes on healthy facts, and warns or fails on each kind of problem."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from msgspec.structs import replace as changed

from meshnode.api.views.common import ConflictCounts, LaggingView, NoticeView, PeerView, TableView
from meshnode.api.views.doctor import FindingView, worst
from meshnode.api.views.members import MemberView
from meshnode.api.views.replication import SyncStateView
from meshnode.features.doctor import adopted, database, home, keys, mesh, network, ports, rows, software
from meshnode.features.doctor.context import DiagnosticContext
from meshnode.features.doctor.network import InterfaceFacts, InterfacesFacts, evaluate_interfaces
from meshnode.home.directory import Home
from meshnode.limits import CLOCK_OFFSET_NOTICE_MS, SKEW_MS
from meshnode.net.host.wifi_policy import Wifi, WifiPolicy, Wired, blocked_reasons
from meshnode.store.log.event_log import RECOVERY_HINT

Judge = Callable[[Any], Sequence[FindingView]]
NOW = 1_800_000_000_000
A, B = "aa" * 16, "bb" * 16

FOLDER = home.FileFacts("/h", 0o700, 1000)
KEY_FILE = home.FileFacts("/h/site.key", 0o600, 1000, key=True)
CONFIG_FILE = home.FileFacts("/h/config.toml", 0o600, 1000)
HOME = home.HomeFacts("/h", FOLDER, user=1000, files=(KEY_FILE, CONFIG_FILE))
KEY = keys.KeyFacts("/h/site.key", A, stored_site=A)
IDENTITY = keys.IdentityFacts("01", stored="01")
DATABASE = database.DatabaseFacts("/h/meshnode.db", format=3, known_format=3)
PLACE = database.PlaceFacts("/h", free=2**40)
WAL = database.WalFacts("/h/meshnode.db-wal", 0, running=True)
VERSIONS = software.VersionFacts((3, 13, 1), (3, 51, 3), "0.1.0", (("aioquic", "1.7.2"),))
NODE = ports.NodeFacts(True, 7, "meshnode/0.1.0")
ETH = network.InterfaceFacts("eth0", mtu=1500)
DOCKER = network.InterfaceFacts("docker0", reason="of a container network")
LOOPBACK = network.InterfaceFacts("lo", mtu=65536, loopback=True)
PORT = ports.PortFacts(4747, running=True, bound=4747)
FREE = ports.PortFacts(4747)
MDNS = network.MdnsFacts(True, True)
PEER = PeerView(site=A, short=A[:8], name="nas", role="member", clock_offset_ms=900, last_seen_ms=NOW - 1000)
CLOCK = mesh.ClockFacts(NOW, NOW - 5, (PEER,))
LINKED = mesh.Reachability("nas (aaaaaaaa)", True, "linked")
LINKS = mesh.LinkFacts(True, members=(LINKED,))
OWN = MemberView(
    site=A, short=A[:8], name="desk", role="authority", own=True, seniority=1, by="", by_site="", since_ms=1
)
OTHER = MemberView(site=B, short=B[:8], name="nas", role="authority", seniority=2, by="desk", by_site=A, since_ms=2)
MEMBERS = mesh.MembershipFacts((OWN, OTHER))
TABLE = TableView(table="notes", key=[], columns=[], rows=3)
TABLES = rows.TableFacts((TABLE,))
LAGGING = LaggingView(site=B, name="nas", table="notes", reason="hole", known=(5, 0))
DRIFT = NoticeView(kind="schema-drift", table="notes", count=1, first_ms=1, last_ms=1, sample="column due is not here")
STREAM = SyncStateView(site=A, short=A[:8], name="nas", path="quic", cursor=3, record_cursor=1, settled_no=2)


def off(offset_ms: int, peer: PeerView = PEER, **otherwise: Any) -> PeerView:
    return changed(peer, clock_offset_ms=offset_ms, **otherwise)


GOOD: dict[str, tuple[Judge, Any]] = {
    "home": (home.evaluate_home, HOME),
    "home without modes": (home.evaluate_home, replace(HOME, has_modes=False, folder=replace(FOLDER, mode=0o777))),
    "config": (home.evaluate_config, home.ConfigFacts("/h/config.toml")),
    "key": (keys.evaluate_key, KEY),
    "key alone": (keys.evaluate_key, replace(KEY, stored_site="")),
    "recovery": (keys.evaluate_recovery, keys.RecoveryFacts("/h/recovery.key", False)),
    "identity": (keys.evaluate_identity, IDENTITY),
    "identity of what does not open": (keys.evaluate_identity, replace(IDENTITY, stored=None)),
    "database": (database.evaluate_database, DATABASE),
    "disk": (database.evaluate_disk, database.DiskFacts((PLACE,))),
    "wal": (database.evaluate_wal, replace(WAL, bytes=database.WAL_LONG_BYTES)),
    "versions": (software.evaluate_versions, VERSIONS),
    "old SQLite of one program": (software.evaluate_versions, replace(VERSIONS, sqlite=(3, 40, 1))),
    "fixed SQLite 3.44": (software.evaluate_versions, replace(VERSIONS, sqlite=(3, 44, 6), shared=True)),
    "fixed SQLite 3.50": (software.evaluate_versions, replace(VERSIONS, sqlite=(3, 50, 7), shared=True)),
    "node": (ports.evaluate_node, NODE),
    "embedded node": (ports.evaluate_node, ports.NodeFacts(False, holder_pid=7, holder="an embedded Node")),
    "interfaces": (network.evaluate_interfaces, network.InterfacesFacts((ETH,))),
    "loopback on purpose": (network.evaluate_interfaces, network.InterfacesFacts((LOOPBACK,), private=True)),
    "port": (ports.evaluate_port, PORT),
    "port while cut off": (ports.evaluate_port, replace(PORT, online=False, bound=None)),
    "free port": (ports.evaluate_port, FREE),
    "port of the holder": (ports.evaluate_port, replace(FREE, taken=True, by_holder=True)),
    "mdns": (network.evaluate_mdns, MDNS),
    "mdns at rest": (network.evaluate_mdns, replace(MDNS, running=False)),
    "mdns turned off": (network.evaluate_mdns, network.MdnsFacts(False, True, "off")),
    "clock": (mesh.evaluate_clock, CLOCK),
    "clock of old": (mesh.evaluate_clock, replace(CLOCK, peers=(off(10**9, last_seen_ms=NOW - mesh.FRESH_MS - 1),))),
    "clock of a retired one": (mesh.evaluate_clock, replace(CLOCK, peers=(off(10**9, retired=True),))),
    "a clock within the bound of what was written": (
        mesh.evaluate_clock,
        replace(CLOCK, hlc_ms=NOW + SKEW_MS, peers=(off(0, linked=True),)),
    ),
    "links": (mesh.evaluate_links, LINKS),
    "links at rest": (mesh.evaluate_links, mesh.LinkFacts(False, members=(replace(LINKED, linked=False),))),
    "nobody else": (mesh.evaluate_links, mesh.LinkFacts(True)),
    "membership": (mesh.evaluate_membership, MEMBERS),
    "a mesh of one": (mesh.evaluate_membership, mesh.MembershipFacts((OWN,))),
    "schema": (rows.evaluate_schema, TABLES),
    "adopted": (adopted.evaluate_adopted, adopted.AdoptedFacts(2, running=True)),
    "nothing adopted": (adopted.evaluate_adopted, adopted.AdoptedFacts()),
    "held": (rows.evaluate_held, TABLES),
    "withheld": (rows.evaluate_withheld, TABLES),
    "conflicts": (rows.evaluate_conflicts, ConflictCounts()),
    "streams": (rows.evaluate_streams, [STREAM]),
    "streams to nobody": (rows.evaluate_streams, []),
    "notices": (rows.evaluate_notices, []),
}


@pytest.mark.parametrize("case", GOOD)
def test_healthy_facts_pass_without_advice(case: str) -> None:
    judge, facts = GOOD[case]
    (finding,) = judge(facts)
    assert (finding.verdict, finding.todo) == ("pass", "")
    assert finding.found


def files(*given: home.FileFacts) -> home.HomeFacts:
    return replace(HOME, files=given)


BAD: dict[str, tuple[Judge, Any, str, str]] = {  # facts, verdict and expected text
    "a file that is not current": (adopted.evaluate_adopted, adopted.AdoptedFacts(1, {"a.db": "why"}), "warn", "a.db"),
    "no home": (home.evaluate_home, replace(HOME, folder=None), "fail", "meshnode init"),
    "a closed home": (home.evaluate_home, replace(HOME, folder=None, error="Permission denied"), "fail", "as the user"),
    "a file for a home": (home.evaluate_home, replace(HOME, is_folder=False), "fail", "not a folder"),
    "an empty home": (home.evaluate_home, replace(HOME, founded=False), "fail", "meshnode init"),
    "a home begun": (
        home.evaluate_home,
        replace(HOME, founded=False, unfinished_setup="joining"),
        "fail",
        "meshnode join",
    ),
    "an open home": (home.evaluate_home, replace(HOME, folder=replace(FOLDER, mode=0o750)), "fail", "chmod 700 /h"),
    "another's home": (home.evaluate_home, replace(HOME, user=1001), "fail", "user 1000"),
    "another's home for root": (home.evaluate_home, replace(HOME, user=0), "warn", "user 1000"),
    "an open key": (home.evaluate_home, files(replace(KEY_FILE, mode=0o644)), "fail", "chmod 600 /h/site.key"),
    "an open config": (home.evaluate_home, files(replace(CONFIG_FILE, mode=0o644)), "warn", "chmod 600 /h/config.toml"),
    "another's file": (home.evaluate_home, files(replace(CONFIG_FILE, owner=0)), "fail", "chown 1000 /h/config.toml"),
    "an unreadable file": (home.evaluate_home, files(replace(CONFIG_FILE, readable=False)), "fail", "cannot be read"),
    "no config": (home.evaluate_config, home.ConfigFacts("/h/config.toml", exists=False), "warn", "config set"),
    "a config that went": (
        home.evaluate_config,
        home.ConfigFacts("/h/config.toml", exists=False, running=True),
        "warn",
        "after the next restart",
    ),
    "a wrong config": (home.evaluate_config, home.ConfigFacts("/h/config.toml", error="no setting 'x'"), "fail", "'x'"),
    "a key that does not open": (keys.evaluate_key, replace(KEY, site="", error="is missing"), "fail", "backup"),
    "a key that is open": (keys.evaluate_key, replace(KEY, error="is open", wrong_permissions=True), "fail", "`home`"),
    "a closed config": (
        home.evaluate_config,
        home.ConfigFacts("/h/c", error="Permission", unreadable=True),
        "fail",
        "`home`",
    ),
    "a closed incarnation": (
        keys.evaluate_identity,
        replace(IDENTITY, home_error="no", unreadable=True),
        "fail",
        "`home`",
    ),
    "a closed database": (database.evaluate_database, replace(DATABASE, error="no", unreadable=True), "fail", "`home`"),
    "a database on a full disk": (
        database.evaluate_database,
        replace(DATABASE, error="no", disk_full=True),
        "fail",
        "`disk`",
    ),
    "a database of a closed folder": (
        database.evaluate_database,
        replace(DATABASE, error="no", write_denied=True),
        "fail",
        "`home` and `disk`",
    ),
    "a locked key": (keys.evaluate_key, replace(KEY, site="", locked=True), "warn", "--passphrase-fd"),
    "another key": (keys.evaluate_key, replace(KEY, site=B), "fail", "bbbbbbbb"),
    "a recovery key here": (
        keys.evaluate_recovery,
        keys.RecoveryFacts("/h/recovery.key", True),
        "warn",
        "off this device",
    ),
    "a moved device": (keys.evaluate_identity, replace(IDENTITY, moved="on Monday"), "fail", "on Monday"),
    "a twin": (keys.evaluate_identity, replace(IDENTITY, twin=True), "fail", "identity resume"),
    "a copied database": (keys.evaluate_identity, replace(IDENTITY, stored="02"), "fail", "identity renew"),
    "a lost incarnation": (keys.evaluate_identity, replace(IDENTITY, in_home=None), "fail", "missing"),
    "a bad incarnation": (keys.evaluate_identity, replace(IDENTITY, home_error="is damaged"), "fail", "damaged"),
    "a renewal cut short": (keys.evaluate_identity, replace(IDENTITY, renewing=True), "warn", "renew INVITE"),
    "no database": (database.evaluate_database, replace(DATABASE, exists=False), "fail", "missing"),
    "a locked database": (database.evaluate_database, replace(DATABASE, locked=True), "warn", "--passphrase-fd"),
    "a database that does not open": (database.evaluate_database, replace(DATABASE, error="no"), "fail", "backup"),
    "a damaged database": (database.evaluate_database, replace(DATABASE, problems=("page 3",)), "fail", "page 3"),
    "a newer database": (database.evaluate_database, replace(DATABASE, format=4), "fail", "upgrade"),
    "an older database": (database.evaluate_database, replace(DATABASE, format=2), "warn", "meshnode up"),
    "another database": (database.evaluate_database, replace(DATABASE, format=0), "fail", "no meshnode tables"),
    "a long database": (
        database.evaluate_database,
        replace(DATABASE, finished=False, seconds=5.0),
        "warn",
        "after 5 s",
    ),
    "a long encrypted one": (
        database.evaluate_database,
        replace(DATABASE, finished=False, encrypted=True),
        "warn",
        "meshnode check",
    ),
    "a full disk": (
        database.evaluate_disk,
        database.DiskFacts((PLACE, replace(PLACE, path="/d", free=database.DISK_FULL_BYTES))),
        "fail",
        "free at /d",
    ),
    "a disk that fills": (
        database.evaluate_disk,
        database.DiskFacts((replace(PLACE, free=database.DISK_LOW_BYTES),)),
        "warn",
        "free some disk space",
    ),
    "a disk smaller than the database": (
        database.evaluate_disk,
        database.DiskFacts((replace(PLACE, free=2**33),), 2**33),
        "warn",
        "8.0 GiB",
    ),
    "a read-only disk": (
        database.evaluate_disk,
        database.DiskFacts((replace(PLACE, writable=False),)),
        "fail",
        "not writable",
    ),
    "no disk": (database.evaluate_disk, database.DiskFacts((replace(PLACE, error="gone"),)), "fail", "gone"),
    "a long WAL": (database.evaluate_wal, replace(WAL, bytes=database.WAL_LONG_BYTES + 1), "warn", "close programs"),
    "a long WAL at rest": (database.evaluate_wal, replace(WAL, bytes=2**40, running=False), "warn", "start the node"),
    "a package gone": (software.evaluate_versions, replace(VERSIONS, packages=(("zeroconf", ""),)), "fail", "zeroconf"),
    "another Python": (software.evaluate_versions, replace(VERSIONS, python=(3, 15, 0)), "warn", "3.11 to 3.14"),
    "an old SQLite": (software.evaluate_versions, replace(VERSIONS, sqlite=(3, 36, 0)), "fail", "3.37"),
    "an old SQLite of two": (
        software.evaluate_versions,
        replace(VERSIONS, sqlite=(3, 51, 2), shared=True),
        "warn",
        "3.51.3",
    ),
    "an old SQLite of a series": (
        software.evaluate_versions,
        replace(VERSIONS, sqlite=(3, 50, 6), shared=True),
        "warn",
        "WAL-reset",
    ),
    "no node": (ports.evaluate_node, ports.NodeFacts(False), "warn", "meshnode up"),
    "a node that hangs": (ports.evaluate_node, ports.NodeFacts(False, unanswered="hangs"), "fail", "hangs"),
    "no multicast": (
        network.evaluate_interfaces,
        network.InterfacesFacts((replace(ETH, refused="eth0: no route"),)),
        "warn",
        "no route",
    ),
    "a small MTU": (network.evaluate_interfaces, network.InterfacesFacts((replace(ETH, mtu=1279),)), "warn", "1279"),
    "no cable": (network.evaluate_interfaces, network.InterfacesFacts((replace(ETH, up=False),)), "warn", "cable"),
    "loopback alone": (
        network.evaluate_interfaces,
        network.InterfacesFacts((LOOPBACK, DOCKER)),
        "warn",
        "docker0: not used (of a container network)",
    ),
    "every interface denied": (
        network.evaluate_interfaces,
        network.InterfacesFacts((LOOPBACK, replace(ETH, reason="deny_interfaces names it"))),
        "warn",
        "remove eth0 from `deny_interfaces`",
    ),
    "another port": (ports.evaluate_port, replace(PORT, bound=5000), "warn", "5000"),
    "a port taken": (
        ports.evaluate_port,
        replace(FREE, taken=True, taken_by="process 9 (nc)"),
        "warn",
        "process 9 (nc)",
    ),
    "a port of metrics taken": (
        ports.evaluate_port,
        replace(PORT, foreign=(("metrics_port", 9100, "process 9 (node_exporter)"),)),
        "warn",
        "meshnode config set metrics_port N",
    ),
    "an address gone": (ports.evaluate_port, replace(FREE, error="not here"), "fail", "`listen`"),
    "no port": (ports.evaluate_port, replace(FREE, port=0), "warn", "no port"),
    "mdns blocked": (network.evaluate_mdns, replace(MDNS, state="port 5353 is taken"), "warn", "5353"),
    "a clock off": (mesh.evaluate_clock, replace(CLOCK, peers=(off(CLOCK_OFFSET_NOTICE_MS),)), "warn", "+60 s"),
    "a clock far ahead": (
        mesh.evaluate_clock,
        replace(CLOCK, peers=(off(SKEW_MS + 1),)),
        "fail",
        "this device rejects",
    ),
    "a clock far behind": (mesh.evaluate_clock, replace(CLOCK, peers=(off(-SKEW_MS - 1),)), "fail", "it rejects"),
    "our clock off": (
        mesh.evaluate_clock,
        replace(CLOCK, peers=(off(90_000), off(91_000, site=B))),
        "warn",
        "all peers",
    ),
    "our clock went back": (
        mesh.evaluate_clock,
        replace(CLOCK, hlc_ms=NOW + 60_000),
        "warn",
        "60 s behind",
    ),
    "our clock went far back": (mesh.evaluate_clock, replace(CLOCK, hlc_ms=NOW + SKEW_MS + 1), "fail", "went back"),
    "our clock was set right": (
        mesh.evaluate_clock,
        replace(CLOCK, hlc_ms=NOW + 3_600_000, peers=(off(0, linked=True),)),
        "warn",
        "until 15 Jan 08:55 UTC",
    ),
    "a clock that was off": (
        mesh.evaluate_clock,
        replace(CLOCK, peers=(off(-SKEW_MS - 1, last_seen_ms=NOW - 720_000),)),
        "fail",
        "was, 12 min ago, -300 s off",
    ),
    "no link": (
        mesh.evaluate_links,
        replace(LINKS, members=(LINKED, mesh.Reachability("lap", False, "no address is known"))),
        "warn",
        "lap: no address is known",
    ),
    "no link of a retired device": (
        mesh.evaluate_links,
        replace(
            LINKS, members=(mesh.Reachability("lap", False, "it says that this device was retired"),), retired=True
        ),
        "warn",
        "`membership`",
    ),
    "no answer at a named address": (
        mesh.evaluate_links,
        replace(LINKS, peers=(mesh.Reachability("10.0.0.9:4747", False, "3 failures so far"),)),
        "warn",
        "10.0.0.9:4747: 3 failures",
    ),
    "cut off": (mesh.evaluate_links, replace(LINKS, online=False), "warn", "offline"),
    "no member": (mesh.evaluate_membership, mesh.MembershipFacts((OTHER,)), "fail", "not a member"),
    "retired": (
        mesh.evaluate_membership,
        mesh.MembershipFacts((changed(OWN, retired=True, retired_by="nas", seniority=None), OTHER)),
        "fail",
        "retired by nas",
    ),
    "retired with its rows": (
        mesh.evaluate_membership,
        mesh.MembershipFacts((changed(OWN, retired=True, seniority=None), OTHER)),
        "fail",
        "identity renew INVITE",
    ),
    "one authority": (
        mesh.evaluate_membership,
        mesh.MembershipFacts((OWN, changed(OTHER, role="member", seniority=None))),
        "warn",
        "desk is the only device",
    ),
    "no authority": (
        mesh.evaluate_membership,
        mesh.MembershipFacts((changed(OWN, role="member", seniority=None),)),
        "warn",
        "--recovery FILE",
    ),
    "an expired invite": (mesh.evaluate_membership, replace(MEMBERS, expired_invites=2), "warn", "2 invites expired"),
    "somebody at the door": (
        mesh.evaluate_membership,
        replace(MEMBERS, asking=("cccccccc",)),
        "warn",
        "approve cccccccc",
    ),
    "events dated ahead": (
        rows.evaluate_held,
        replace(TABLES, now_ms=NOW, lagging=(changed(LAGGING, reason="rejected", known=(NOW + 3_600_000, 0)),)),
        "warn",
        "from 15 Jan 08:55 UTC",
    ),
    "events beyond a bound": (
        rows.evaluate_held,
        replace(TABLES, now_ms=NOW, lagging=(changed(LAGGING, reason="rejected"),)),
        "warn",
        "does not help",
    ),
    "an unusable table": (
        rows.evaluate_schema,
        rows.TableFacts((changed(TABLE, unusable="UNIQUE"),)),
        "fail",
        "UNIQUE",
    ),
    "a schema that drifts": (rows.evaluate_schema, replace(TABLES, drift=(DRIFT,)), "warn", "column due"),
    "a key that differs": (
        rows.evaluate_schema,
        replace(TABLES, unresolved=(changed(DRIFT, kind="unresolved-key", site=A, count=3),)),
        "warn",
        "meshnode rehydrate notes",
    ),
    "held events": (rows.evaluate_held, replace(TABLES, waiting={"tasks": 4}), "warn", "meshnode table add tasks"),
    "held for an unusable table": (
        rows.evaluate_held,
        rows.TableFacts((changed(TABLE, unusable="UNIQUE"),), waiting={"notes": 4}),
        "warn",
        "`schema`",
    ),
    "a hole": (rows.evaluate_held, replace(TABLES, lagging=(LAGGING,)), "warn", "notes from nas (hole)"),
    "conflicts": (
        rows.evaluate_conflicts,
        ConflictCounts(certain=2, possible=1),
        "warn",
        "3 unresolved conflicts (1 possible)",
    ),
    "withheld rows": (rows.evaluate_withheld, rows.TableFacts((changed(TABLE, withheld=2),)), "warn", "2 rows"),
    "a log with holes": (database.evaluate_database, replace(DATABASE, lost=2), "fail", "check --repair"),
    "a stream stuck at a hole": (
        rows.evaluate_streams,
        [changed(STREAM, stuck=True, why=RECOVERY_HINT)],
        "fail",
        "skips the event",
    ),
    "a stuck stream": (rows.evaluate_streams, [changed(STREAM, stuck=True, why="frame 3")], "fail", "frame 3"),
    "rejected events": (rows.evaluate_streams, [changed(STREAM, rejected=3, reoffers=3)], "warn", "3 events"),
    "an error of a stream": (rows.evaluate_streams, [changed(STREAM, last_error="oh")], "warn", "oh"),
    "a notice": (rows.evaluate_notices, [DRIFT, changed(DRIFT, count=2)], "warn", "schema-drift ×3"),
}


@pytest.mark.parametrize("case", BAD)
def test_problems_are_reported_with_advice(case: str) -> None:
    judge, facts, verdict, named = BAD[case]
    findings = judge(facts)
    assert worst(findings) == verdict
    assert any(named in f"{each.found}. {each.todo}" for each in findings)
    assert all(each.todo for each in findings if each.verdict != "pass")
    assert all("\n" not in each.found + each.todo for each in findings)


def test_version_mismatch_with_the_node_warns() -> None:
    assert software.evaluate_program("meshnode/1", "meshnode/1") == []
    (finding,) = software.evaluate_program("meshnode/1", "meshnode/2")
    assert finding.verdict == "warn"


async def test_a_release_candidate_number_is_not_a_patch_level(tmp_path: Path) -> None:
    context = DiagnosticContext(Home(tmp_path), NOW)
    version = "3.14.0rc2 (main, Aug 14 2025, 12:00:00) [GCC 14.2.0]"
    with patch.multiple("sys", version=version, version_info=(3, 14, 0, "candidate", 2)):
        facts = await software.probe_versions(context)
    assert facts.python == (3, 14, 0)


def test_each_interface_is_described() -> None:
    many = tuple(replace(DOCKER, name=f"veth{number}") for number in range(8))
    findings = network.evaluate_interfaces(network.InterfacesFacts((ETH, *many, LOOPBACK)))
    said = [each.found for each in findings]
    assert said[:2] == ["eth0: used, multicast works, MTU 1500", "lo: used (loopback), multicast works, MTU 65536"]
    assert said[2] == "veth0: not used (of a container network)"
    assert said[-1] == "also not used: veth5, veth6, veth7"
    assert {each.verdict for each in findings} == {"pass"}


def test_recovery_check_does_not_assume_that_recovery_words_were_shown() -> None:
    """Only `init` in a terminal prints them; `up`, `join` and an embedded node never do."""
    (finding,) = keys.evaluate_recovery(keys.RecoveryFacts("/h/recovery.key", False))
    assert "recovery key" in finding.found
    assert "words" not in finding.found


@pytest.mark.parametrize(
    ("network", "setting"),
    [(Wifi(b"Cafe"), "trusted_ssids"), (Wifi(None), "announce_on_unknown_networks"), (Wired(), "announce_on_wired")],
)
def test_an_untrusted_network_is_answered_with_the_setting_that_allows_it(network, setting) -> None:
    reasons = blocked_reasons({"net0": network}, WifiPolicy(False, False, False))
    skipped = (InterfaceFacts("docker0", "add it to allow_interfaces"), InterfaceFacts("net0", reasons["net0"]))
    assert f"`{setting}" in str(evaluate_interfaces(InterfacesFacts(skipped))[-1])
