"""Each doctor check passes on healthy facts, and warns or fails on each kind of problem."""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from types import MappingProxyType
from types import SimpleNamespace as Stub
from typing import Any
from unittest.mock import AsyncMock, patch

import pytest
from msgspec.structs import replace as changed

from meshnode.admin.doctor import database, home, mesh, network, ports, rows, service, software
from meshnode.admin.doctor.context import DiagnosticContext
from meshnode.admin.doctor.network import InterfaceFacts, evaluate_interfaces
from meshnode.admin.status.verdicts import verdicts
from meshnode.api.views.common import (
    AvailableDatabaseView,
    BlobsView,
    ConflictCounts,
    LaggingView,
    NoticeView,
    PeerView,
    TableView,
)
from meshnode.api.views.doctor import FindingView, worst
from meshnode.api.views.members import MemberView
from meshnode.api.views.replication import SyncStateView
from meshnode.errors import LockedError, NoRoomError, NotAllowedError, StoreError
from meshnode.home.config import Config
from meshnode.home.directory import Home
from meshnode.limits import CLOCK_OFFSET_NOTICE_MS, SKEW_MS
from meshnode.net.host.wifi_policy import Wifi, WifiPolicy, Wired, blocked_reasons
from meshnode.store.log.event_log import RECOVERY_HINT

Judge = Callable[[Any], Sequence[FindingView]]
NOW = 1_800_000_000_000
A, B = "aa" * 16, "bb" * 16


@dataclass
class Scene:
    """A healthy running node. The first fields set the context and the other answers, and the rest are its status."""

    running: bool = True
    unanswered: str = ""
    config: Config = field(default_factory=lambda: Config(port=4747))
    tables: Sequence = ()
    members: Sequence = ()
    streams: Sequence = ()
    dialed_members: Sequence = ()
    dialed_peers: Sequence = ()

    pid: int = 7
    software: str = "meshnode/0.1.0"
    port: int = 4747
    reachable: bool = True
    enabled: bool = True
    online: bool = True
    network_problem: str = ""
    retired: bool = False
    discovery: str = "on"
    iroh_relay: str | None = None
    sync_folder: str = ""
    folder_problem: str = ""
    hlc: tuple = (NOW - 5, 0)
    peers: Sequence = ()
    open_invites: int = 0
    expired_invites: int = 0
    asking: Sequence = ()
    notices: Sequence = ()
    waiting: dict = field(default_factory=dict)
    lagging: Sequence = ()
    mismatches: Sequence = ()
    mismatches_more: int = 0
    files: Sequence = ()
    available: Sequence = ()
    conflicts: ConflictCounts = field(default_factory=ConflictCounts)
    role = "member"
    publishing = True
    disk_full = False
    moved = clock_warning = unfinished = ""
    restart_required = folder_unread = failures = ()
    folder_is_read = True
    unsigned_columns = withheld = MappingProxyType({})
    blobs = BlobsView()

    @property
    def unusable(self):
        return {each.table: each.unusable for each in self.tables if each.unusable}


def run(check) -> Judge:
    def judge(scene: Scene) -> Sequence[FindingView]:
        dialed = Stub(members=scene.dialed_members, peers=scene.dialed_peers)
        answers = {"status": scene, "tables": scene.tables, "members": scene.members, "sync_state": scene.streams}
        node = Stub(**{name: AsyncMock(return_value=each) for name, each in {**answers, "discover": dialed}.items()})
        place = Home("/nowhere", scene.config)
        context = DiagnosticContext(place, NOW, scene.config, node, running=scene.running, unanswered=scene.unanswered)
        name = next(each.name for each in service.CHECKS if each.run is check)
        return service.with_verdicts(name, asyncio.run(check(context)), verdicts(scene, service.TROUBLE), NOW)

    return judge


def dialed(name: str, why: str, *, linked: bool = False) -> Stub:
    return Stub(name=name, short=name, address=name, linked=linked, retired=False, dial=Stub(state="", why=why))


LINKS = Scene(dialed_members=(dialed("nas", "linked", linked=True),))
RELAY = Config(transports=["iroh"], iroh_relays=["https://relay.example.org"])
FOLDER = home.FileFacts("/h", 0o700, 1000)
KEY_FILE = home.FileFacts("/h/site.key", 0o600, 1000, key=True)
CONFIG_FILE = home.FileFacts("/h/config.toml", 0o600, 1000)
DATABASE = database.DatabaseFacts("/h/meshnode.db", format=3, known_format=3)
VERSIONS = software.VersionFacts((3, 15, 1), (3, 51, 3), "0.1.0", (("aioquic", "1.7.2"),))
ETH = network.InterfaceFacts("eth0", mtu=1500)
DOCKER = network.InterfaceFacts("docker0", reason="of a container network")
LOOPBACK = network.InterfaceFacts("lo", mtu=65536, loopback=True)
PEER = PeerView(site=A, short=A[:8], name="nas", role="member", clock_offset_ms=900, last_seen_ms=NOW - 1000)
CLOCK = Scene(peers=(PEER,))
OWN = MemberView(
    site=A, short=A[:8], name="desk", role="authority", own=True, seniority=1, by="", by_site="", since_ms=1
)
OTHER = MemberView(site=B, short=B[:8], name="nas", role="authority", seniority=2, by="desk", by_site=A, since_ms=2)
MEMBERS = Scene(members=(OWN, OTHER))
TABLE = TableView(table="notes", key=[], columns=[], rows=3)
TABLES = Scene(tables=(TABLE,))
LAGGING = LaggingView(site=B, name="nas", table="notes", reason="hole", known=(5, 0))
DRIFT = NoticeView(kind="schema-drift", table="notes", count=1, first_ms=1, last_ms=1, sample="column due is not here")
STREAM = SyncStateView(site=A, short=A[:8], name="nas", path="quic", cursor=3, record_cursor=1, settled_no=2)


def off(offset_ms: int, peer: PeerView = PEER, **otherwise: Any) -> PeerView:
    return changed(peer, clock_offset_ms=offset_ms, **otherwise)


def real_home(content: dict[str, bytes] | bytes | None) -> Sequence[FindingView]:
    """Check a home that has these files, or is a file, or is missing."""
    with TemporaryDirectory() as folder, patch("meshnode.home.location.location_risk", return_value=""):
        path = Path(folder, "home")
        if isinstance(content, bytes):
            path.write_bytes(content)
        elif content is not None:
            path.mkdir(0o700)
            for name, data in content.items():
                (path / name).touch(0o600)
                (path / name).write_bytes(data)
        return home.check_home(DiagnosticContext(Home(path, Config()), NOW))


def unlistable_home(error: OSError) -> Sequence[FindingView]:
    with patch("os.listdir", side_effect=error):
        return home.check_home(DiagnosticContext(Home("/nowhere", Config()), NOW))


def permissions(changes: dict[str, Any]) -> Sequence[FindingView]:
    healthy = {"folder": FOLDER, "files": (KEY_FILE, CONFIG_FILE), "user": 1000}
    return list(home.permission_problems(**healthy | changes))


def failing_scan(error: Exception | None, *, unreadable: bool = False) -> Sequence[FindingView]:
    """Check a database whose scan raises an error. Without one, the file is missing."""
    with (
        TemporaryDirectory() as folder,
        patch.object(database, "scan_database", side_effect=error),
        patch.object(database, "is_unreadable", return_value=unreadable),
    ):
        if error:
            Path(folder, "meshnode.db").touch()
        return database.check_database(DiagnosticContext(Home(folder, Config()), NOW))


GOOD: dict[str, tuple[Judge, Any]] = {
    "node": (run(ports.check_node), Scene()),
    "port": (run(ports.check_port), Scene()),
    "port while cut off": (run(ports.check_port), Scene(online=False, port=0)),
    "mdns": (run(network.check_mdns), Scene()),
    "mdns turned off": (run(network.check_mdns), Scene(config=Config(mdns_enabled=False), discovery="off")),
    "links": (run(mesh.check_links), LINKS),
    "links at rest": (run(mesh.check_links), Scene(running=False, peers=(PEER,))),
    "nobody else": (run(mesh.check_links), Scene()),
    "iroh": (run(network.check_iroh), Scene(config=RELAY, iroh_relay="https://relay.example.org")),
    "home": (real_home, {"site.key": b"key"}),
    "database": (database.evaluate_database, DATABASE),
    "versions": (software.evaluate_versions, VERSIONS),
    "old SQLite of one program": (software.evaluate_versions, replace(VERSIONS, sqlite=(3, 40, 1))),
    "fixed SQLite 3.44": (software.evaluate_versions, replace(VERSIONS, sqlite=(3, 44, 6), shared=True)),
    "fixed SQLite 3.50": (software.evaluate_versions, replace(VERSIONS, sqlite=(3, 50, 7), shared=True)),
    "interfaces": (network.evaluate_interfaces, ((ETH,))),
    "loopback on purpose": (partial(network.evaluate_interfaces, is_private=True), (LOOPBACK,)),
    "clock": (run(mesh.check_clock), CLOCK),
    "clock of old": (run(mesh.check_clock), replace(CLOCK, peers=(off(10**9, last_seen_ms=NOW - mesh.FRESH_MS - 1),))),
    "clock of a retired one": (run(mesh.check_clock), replace(CLOCK, peers=(off(10**9, retired=True),))),
    "a clock within the bound of what was written": (
        run(mesh.check_clock),
        replace(CLOCK, hlc=(NOW + SKEW_MS, 0), peers=(off(0, linked=True),)),
    ),
    "membership": (run(mesh.check_membership), MEMBERS),
    "a mesh of one": (run(mesh.check_membership), Scene(members=(OWN,))),
    "schema": (run(rows.check_schema), TABLES),
    "held": (run(rows.check_held), TABLES),
    "held by a relay": (
        run(rows.check_held),
        replace(TABLES, waiting={"tasks": 4}, available=[AvailableDatabaseView(tables=["tasks"], devices=["nas"])]),
    ),
    "held for a table that fails the schema check": (
        run(rows.check_held),
        Scene(tables=(changed(TABLE, unusable="UNIQUE"),), waiting={"notes": 4}),
    ),
    "withheld": (run(rows.check_withheld), TABLES),
    "conflicts": (run(rows.check_conflicts), Scene(conflicts=ConflictCounts())),
    "streams": (run(rows.check_streams), Scene(streams=[STREAM])),
    "streams to nobody": (run(rows.check_streams), Scene(streams=[])),
    "notices": (run(rows.check_notices), Scene(notices=[])),
}


@pytest.mark.parametrize("case", GOOD)
def test_healthy_facts_pass_without_advice(case: str) -> None:
    judge, facts = GOOD[case]
    (finding,) = judge(facts)
    assert (finding.verdict, finding.todo) == ("pass", "")
    assert finding.found


def test_a_system_without_modes_has_no_permission_problems(tmp_path: Path) -> None:
    (tmp_path / "site.key").touch(0o666)
    tmp_path.chmod(0o777)
    with (
        patch.object(home, "os", Stub(name="nt", listdir=lambda _: [])),
        patch.object(home.location, "location_risk", lambda _: ""),
    ):
        assert worst(home.check_home(DiagnosticContext(Home(tmp_path, Config()), NOW))) == "pass"


BAD: dict[str, tuple[Judge, Any, str, str]] = {  # facts, verdict and expected text
    "no node": (run(ports.check_node), Scene(running=False), "warn", "meshnode up"),
    "a node that hangs": (run(ports.check_node), Scene(running=False, unanswered="hangs"), "fail", "hangs"),
    "another port": (run(ports.check_port), Scene(port=5000), "warn", "5000"),
    "no port": (run(ports.check_port), Scene(running=False, config=Config()), "warn", "no port"),
    "an address gone": (
        run(ports.check_port),
        Scene(running=False, config=Config(port=4747, listen="192.0.2.77")),
        "fail",
        "`listen`",
    ),
    "mdns blocked": (run(network.check_mdns), Scene(discovery="port 5353 is taken"), "warn", "5353"),
    "no link": (
        run(mesh.check_links),
        Scene(dialed_members=(dialed("lap", "no address is known"),)),
        "warn",
        "lap (lap): no address is known",
    ),
    "no link of a retired device": (
        run(mesh.check_links),
        Scene(dialed_members=(dialed("lap", "refused"),), retired=True),
        "warn",
        "`membership`",
    ),
    "no answer at a named address": (
        run(mesh.check_links),
        replace(LINKS, dialed_peers=(dialed("10.0.0.9:4747", "3 failures"),)),
        "warn",
        "10.0.0.9:4747: 3 failures",
    ),
    "cut off": (run(mesh.check_links), Scene(online=False), "warn", "paused"),
    "no home": (real_home, None, "fail", "meshnode init"),
    "a closed home": (unlistable_home, PermissionError(13, "Permission denied"), "fail", "as the user"),
    "a file for a home": (real_home, b"", "fail", "not a folder"),
    "an empty home": (real_home, {}, "fail", "meshnode init"),
    "a home begun": (real_home, {"unfinished": b"joining\n"}, "fail", "meshnode join INVITE` again"),
    "an open home": (permissions, {"folder": replace(FOLDER, mode=0o750)}, "fail", "chmod 700 /h"),
    "another's home": (permissions, {"user": 1001}, "fail", "user 1000"),
    "another's home for root": (permissions, {"user": 0}, "warn", "user 1000"),
    "an open key": (permissions, {"files": [replace(KEY_FILE, mode=0o644)]}, "fail", "chmod 600 /h/site.key"),
    "an open config": (permissions, {"files": [replace(CONFIG_FILE, mode=0o644)]}, "warn", "chmod 600 /h/config.toml"),
    "another's file": (permissions, {"files": [replace(CONFIG_FILE, owner=0)]}, "fail", "chown 1000 /h/config.toml"),
    "an unreadable file": (permissions, {"files": [replace(CONFIG_FILE, readable=False)]}, "fail", "cannot be read"),
    "a closed database": (partial(failing_scan, unreadable=True), StoreError("no"), "fail", "`home`"),
    "a database on a full disk": (failing_scan, NoRoomError("no"), "fail", "`disk`"),
    "a database of a closed folder": (failing_scan, NotAllowedError("no"), "fail", "`home` and `disk`"),
    "no database": (failing_scan, None, "fail", "missing"),
    "a locked database": (failing_scan, LockedError("no"), "warn", "--passphrase-fd"),
    "a database that does not open": (failing_scan, StoreError("no"), "fail", "backup"),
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
    "a package gone": (software.evaluate_versions, replace(VERSIONS, packages=(("zeroconf", ""),)), "fail", "zeroconf"),
    "another Python": (software.evaluate_versions, replace(VERSIONS, python=(3, 16, 0)), "warn", "3.14 to 3.15"),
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
    "no multicast": (
        network.evaluate_interfaces,
        ((replace(ETH, refused="eth0: no route"),)),
        "warn",
        "no route",
    ),
    "a small MTU": (network.evaluate_interfaces, ((replace(ETH, mtu=1279),)), "warn", "1279"),
    "no cable": (network.evaluate_interfaces, ((replace(ETH, up=False),)), "warn", "cable"),
    "loopback alone": (
        network.evaluate_interfaces,
        ((LOOPBACK, DOCKER)),
        "warn",
        "docker0: not used (of a container network)",
    ),
    "every interface denied": (
        network.evaluate_interfaces,
        ((LOOPBACK, replace(ETH, reason="deny_interfaces names it"))),
        "warn",
        "excludes one that you trust: eth0 (deny_interfaces names it)",
    ),
    "a clock off": (run(mesh.check_clock), replace(CLOCK, peers=(off(CLOCK_OFFSET_NOTICE_MS),)), "warn", "+60 s"),
    "a clock far ahead": (
        run(mesh.check_clock),
        replace(CLOCK, peers=(off(SKEW_MS + 1),)),
        "fail",
        "this device rejects",
    ),
    "a clock far behind": (run(mesh.check_clock), replace(CLOCK, peers=(off(-SKEW_MS - 1),)), "fail", "it rejects"),
    "our clock off": (
        run(mesh.check_clock),
        replace(CLOCK, peers=(off(90_000), off(91_000, site=B))),
        "warn",
        "all others",
    ),
    "our clock went back": (
        run(mesh.check_clock),
        replace(CLOCK, hlc=(NOW + 60_000, 0)),
        "warn",
        "60 s behind",
    ),
    "our clock went far back": (run(mesh.check_clock), replace(CLOCK, hlc=(NOW + SKEW_MS + 1, 0)), "fail", "went back"),
    "our clock was set right": (
        run(mesh.check_clock),
        replace(CLOCK, hlc=(NOW + 3_600_000, 0), peers=(off(0, linked=True),)),
        "warn",
        "until 15 Jan 08:55 UTC",
    ),
    "a clock that was off": (
        run(mesh.check_clock),
        replace(CLOCK, peers=(off(-SKEW_MS - 1, last_seen_ms=NOW - 720_000),)),
        "fail",
        "was, 12 min ago, -300 s off",
    ),
    "no member": (run(mesh.check_membership), Scene(members=(OTHER,)), "fail", "not a member"),
    "retired": (
        run(mesh.check_membership),
        Scene(members=(changed(OWN, retired=True, retired_by="nas", seniority=None), OTHER)),
        "fail",
        "retired by nas",
    ),
    "retired with its rows": (
        run(mesh.check_membership),
        Scene(members=(changed(OWN, retired=True, seniority=None), OTHER)),
        "fail",
        "identity renew INVITE",
    ),
    "one authority": (
        run(mesh.check_membership),
        Scene(members=(OWN, changed(OTHER, role="member", seniority=None))),
        "warn",
        "desk is the only device",
    ),
    "no authority": (
        run(mesh.check_membership),
        Scene(members=(changed(OWN, role="member", seniority=None),)),
        "warn",
        "--recovery FILE",
    ),
    "an expired invite": (run(mesh.check_membership), replace(MEMBERS, expired_invites=2), "warn", "2 invites expired"),
    "somebody at the door": (
        run(mesh.check_membership),
        replace(MEMBERS, asking=(Stub(name="new", short="cccccccc"),)),
        "warn",
        "approve cccccccc",
    ),
    "events dated ahead": (
        run(rows.check_held),
        replace(TABLES, lagging=(changed(LAGGING, reason="rejected", known=(NOW + 3_600_000, 0)),)),
        "warn",
        "from 15 Jan 08:55 UTC",
    ),
    "events beyond a bound": (
        run(rows.check_held),
        replace(TABLES, lagging=(changed(LAGGING, reason="rejected"),)),
        "warn",
        "does not help",
    ),
    "an unusable table": (
        run(rows.check_schema),
        Scene(tables=(changed(TABLE, unusable="UNIQUE"),)),
        "fail",
        "UNIQUE",
    ),
    "a schema that drifts": (run(rows.check_schema), replace(TABLES, notices=(DRIFT,)), "warn", "column due"),
    "a key that differs": (
        run(rows.check_schema),
        replace(TABLES, notices=(changed(DRIFT, kind="unresolved-key", site=A, count=3),)),
        "warn",
        "meshnode rehydrate notes",
    ),
    "held events": (run(rows.check_held), replace(TABLES, waiting={"tasks": 4}), "warn", "meshnode table add tasks"),
    "a hole": (run(rows.check_held), replace(TABLES, lagging=(LAGGING,)), "warn", "notes from nas (later changes"),
    "conflicts": (
        run(rows.check_conflicts),
        Scene(conflicts=ConflictCounts(certain=2, possible=1, cards=3)),
        "warn",
        "3 unresolved conflicts (1 possible)",
    ),
    "withheld rows": (run(rows.check_withheld), Scene(tables=(changed(TABLE, withheld=2),)), "warn", "2 rows"),
    "a log with holes": (database.evaluate_database, replace(DATABASE, lost=2), "fail", "check --repair"),
    "a stream stuck at a hole": (
        run(rows.check_streams),
        Scene(streams=[changed(STREAM, stuck=True, why=RECOVERY_HINT)]),
        "fail",
        "skips the change",
    ),
    "a stuck stream": (
        run(rows.check_streams),
        Scene(streams=[changed(STREAM, stuck=True, why="frame 3")]),
        "fail",
        "frame 3",
    ),
    "rejected events": (
        run(rows.check_streams),
        Scene(streams=[changed(STREAM, rejected=3, reoffers=3)]),
        "warn",
        "3 changes",
    ),
    "an error of a stream": (run(rows.check_streams), Scene(streams=[changed(STREAM, last_error="oh")]), "warn", "oh"),
    "a notice": (run(rows.check_notices), Scene(notices=[DRIFT, changed(DRIFT, count=2)]), "warn", "schema-drift ×3"),
}


@pytest.mark.parametrize("case", BAD)
def test_problems_are_reported_with_advice(case: str) -> None:
    judge, facts, verdict, named = BAD[case]
    findings = judge(facts)
    assert worst(findings) == verdict
    assert any(named in f"{each.found}. {each.todo}" for each in findings)
    assert all(each.todo for each in findings if each.verdict != "pass")
    assert all("\n" not in each.found + each.todo for each in findings)


async def test_a_release_candidate_number_is_not_a_patch_level(tmp_path: Path) -> None:
    context = DiagnosticContext(Home(tmp_path), NOW)
    version = "3.14.0rc2 (main, Aug 14 2025, 12:00:00) [GCC 14.2.0]"
    with patch.multiple("sys", version=version, version_info=(3, 14, 0, "candidate", 2)):
        facts = await software.probe_versions(context)
    assert facts.python == (3, 14, 0)


def test_each_interface_is_described() -> None:
    many = tuple(replace(DOCKER, name=f"veth{number}") for number in range(8))
    findings = network.evaluate_interfaces((ETH, *many, LOOPBACK))
    said = [each.found for each in findings]
    assert said[:2] == ["eth0: used, multicast works, MTU 1500", "lo: used (loopback), multicast works, MTU 65536"]
    assert said[2] == "veth0: not used (of a container network)"
    assert said[-1] == "also not used: veth5, veth6 and veth7"
    assert {each.verdict for each in findings} == {"pass"}


@pytest.mark.parametrize(
    ("network", "setting"),
    [(Wifi(b"Cafe"), "trusted_ssids"), (Wifi(None), "announce_on_unknown_networks"), (Wired(), "announce_on_wired")],
)
def test_an_untrusted_network_is_answered_with_the_setting_that_allows_it(network, setting) -> None:
    reasons = blocked_reasons({"net0": network}, WifiPolicy(False, False, False))
    skipped = (InterfaceFacts("docker0", "add it to `allow_interfaces`"), InterfaceFacts("net0", reasons["net0"]))
    assert setting in evaluate_interfaces(skipped)[-1].todo
