"""Pairing can be finished or retried after either side stops at any step (protocol §10)."""

import asyncio
import hashlib
import shutil
import sqlite3
import sys
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from support.invite_store import SyncInviteStore
from support.memory_link import inviter_ends, joiner_ends, memory_links
from support.mesh_context import NodeStore, TestTime
from support.records import FOUNDER, MESH_ID, site_key

from meshnode.errors import CloseCode, PairingError
from meshnode.home import database_file
from meshnode.home.config import Config
from meshnode.home.directory import Home
from meshnode.mesh.pairing import approval, invite_join, invite_validation
from meshnode.mesh.pairing.invite_format import Invite
from meshnode.mesh.pairing.invite_handshake import UnknownInvites, run_inviter, run_joiner
from meshnode.mesh.pairing.invite_protocol import Joined, verify_admission_untrusted
from meshnode.mesh.pairing.invite_validation import InviterReply
from meshnode.mesh.pairing.proofs import PairingParties, Proof, joiner_mac, joiner_signature, transcript
from meshnode.model.site import SiteKey
from meshnode.runtime.storage import Storage, wall_ms
from meshnode.store.sqlite import meta
from meshnode.store.sqlite.database import Database

FIRST, PHONE, LAPTOP = site_key(1), site_key(2), site_key(3)


class StoppedError(Exception):
    """A simulated crash."""


def make_invite(device: NodeStore, *, confirm: bool = False) -> Invite:
    return device.run(lambda tx: invite_validation.create_invite(device.context, tx, addrs=[], confirm=confirm))


def proof(invite: Invite, key: SiteKey = PHONE) -> Proof:
    ends = PairingParties(MESH_ID, FIRST.site, b"i" * 32, key.public_key, b"j" * 32)
    t = transcript(ends, bytes(16), bytes(16))
    return Proof(ends, t, key.public_key, joiner_mac(invite.secret, t), joiner_signature(key, t))


# --- the inviter's store

Step = Callable[[NodeStore, Invite], Any]


def settle(device: NodeStore, invite: Invite) -> Any:
    context = device.context
    return device.run(lambda tx: invite_validation.redeem_invite(context, tx, invite.invite_id, proof(invite), "phone"))


def say_yes(device: NodeStore, _invite: Invite) -> Any:
    context = device.context
    if device.run(lambda tx: approval.candidates(tx, device.time.now_ms)):
        device.run(lambda tx: approval.decide(context, tx, "phone", approve=True))


def let_in(device: NodeStore, _invite: Invite) -> Any:
    context = device.context

    def vouch(tx: Any) -> tuple[bytes, ...]:
        invite_validation.admit(context, tx, PHONE.public_key, "phone", "nearby")
        return invite_validation.records_for(context, tx, PHONE.public_key)

    return device.run(vouch)


PLAIN: list[Step] = [settle, settle]
CONFIRMED: list[Step] = [settle, say_yes, settle]
NEARBY: list[Step] = [let_in]


def rows(path: Path) -> list[Any]:
    """Return the stored pairing state: the invite without its secret, and the vouched sites."""
    with closing(sqlite3.connect(path)) as connection:
        invite = "SELECT tries, consumed_by, candidate, candidate_name FROM meshnode_invites ORDER BY invite_id"
        vouched = "SELECT count(*), sum(counts) FROM meshnode_records"
        return [connection.execute(sql).fetchall() for sql in (invite, vouched)]


def assert_one_vouch(device: NodeStore) -> None:
    assert device.context.membership.is_peer(PHONE.site, PHONE.public_key)
    own = "SELECT count(*) FROM meshnode_records WHERE signer = ?"
    assert device.run(lambda tx: tx.execute(own, (FIRST.site,)).fetchone()) == (1,)


@pytest.mark.slow
@pytest.mark.parametrize("steps", [PLAIN, CONFIRMED, NEARBY], ids=["plain", "confirmed", "nearby"])
def test_an_inviter_failure_at_any_statement_changes_nothing(inviter: NodeStore, steps: list[Step]) -> None:
    """The process survives, and retries each step until no statement fails."""
    invite, stops, answer = make_invite(inviter, confirm=steps is CONFIRMED), 0, None
    for step in steps:
        allowed = 0
        while True:
            left = allowed

            def fault(_point: str) -> None:
                nonlocal left
                if left == 0:
                    raise StoppedError
                left -= 1

            before, member = rows(inviter.path), inviter.context.membership
            inviter.fault = fault
            try:
                answer = step(inviter, invite)
                break
            except StoppedError:
                stops, allowed = stops + 1, allowed + 1
                assert rows(inviter.path) == before
                assert inviter.context.membership == member
            finally:
                inviter.fault = lambda _point: None
    assert stops > 10
    assert answer is not None
    assert_one_vouch(inviter)


@pytest.mark.parametrize("steps", [PLAIN, CONFIRMED, NEARBY], ids=["plain", "confirmed", "nearby"])
def test_pairing_resumes_after_a_power_cut_at_the_inviter(
    inviter: NodeStore, tmp_path: Path, time: TestTime, steps: list[Step]
) -> None:
    """Copy the database and WAL before each statement, and repeat the same join against each copy."""
    invite = make_invite(inviter, confirm=steps is CONFIRMED)
    images: list[Path] = []

    def fault(_point: str) -> None:
        image = tmp_path / f"image-{len(images)}.db"
        for suffix in ("", "-wal"):
            shutil.copy(f"{inviter.path}{suffix}", f"{image}{suffix}")
        images.append(image)

    inviter.fault = fault
    for step in steps:
        step(inviter, invite)
    inviter.fault = lambda _point: None
    assert len(images) > 10
    states = []
    for image in images:
        states.append(rows(image))
        if states[-1:] == states[-2:-1]:
            continue  # same as the previous image
        time.created.add(image)
        device = NodeStore(image, FIRST, time)
        for step in steps:
            answer = step(device, invite)
        if steps is not NEARBY:
            assert isinstance(answer, InviterReply)
        assert_one_vouch(device)
        device.context.db.close()
    assert len({str(state) for state in states}) >= len({str(each) for each in steps})


# --- disconnects after any frame


@pytest.mark.parametrize("said", range(4))
async def test_the_invite_stays_valid_after_a_disconnect_at_any_step(
    inviter: NodeStore, time: TestTime, said: int
) -> None:
    """The network fails after `said` frames. The device then joins with the same invite."""
    invite = make_invite(inviter)

    async def ceremony(arrive: int) -> tuple[Any, Any]:
        links, arrived = memory_links(FIRST, PHONE), 0
        for end in links:

            def receive(data: bytes, deliver: Callable[[bytes], None] = end._receive) -> None:
                nonlocal arrived
                if arrived == arrive:
                    links[0].lose()
                else:
                    arrived += 1
                    deliver(data)

            end._receive = receive  # type: ignore[method-assign]
        return await asyncio.gather(
            run_inviter(
                links[0],
                inviter_ends(links[0], MESH_ID, FIRST.site),
                SyncInviteStore(inviter),
                name="nas",
                nonce=time.random_bytes(16),
                unknown=UnknownInvites(time.wall_ms),
            ),
            run_joiner(
                links[1],
                joiner_ends(links[1], invite, PHONE.public_key),
                invite,
                key=PHONE,
                name="phone",
                random_bytes=time.random_bytes,
                now_ms=time.wall_ms,
            ),
            return_exceptions=True,
        )

    _, lost = await ceremony(said)
    assert isinstance(lost, PairingError)
    assert "with the same invite" in str(lost)
    _, joined = await ceremony(4)
    assert isinstance(joined, Joined)
    assert_one_vouch(inviter)


# --- the joiner's home


@dataclass(frozen=True)
class Image:
    """A copy of the joiner's home before one step, and whether the inviter had vouched by then."""

    path: Path
    vouched: bool


class Watching:
    """Copies a home before every change of a file in it and every SQL statement."""

    def __init__(self, home: Path, images: Path) -> None:
        self.vouched = False
        self.images: list[Image] = []
        self._home = home
        self._folder = images
        self._last = ""
        self._busy = False

    def step(self, _point: str = "") -> None:
        if self._busy or not self._home.exists():
            return
        self._busy = True
        try:
            state = _digest(self._home)
            if state != self._last:  # several steps may have one state
                self._last = state
                image = self._folder / f"{len(self.images)}"
                shutil.copytree(self._home, image)
                self.images.append(Image(image, self.vouched))
        finally:
            self._busy = False

    def audit(self, event: str, arguments: tuple[Any, ...]) -> None:
        names = [str(each) for each in arguments if isinstance(each, str | Path)]
        if event in ("open", "os.rename", "os.remove", "sqlite3.connect") and any(
            name.startswith(str(self._home)) for name in names
        ):
            self.step()


def _digest(folder: Path) -> str:
    files = sorted(path for path in folder.iterdir() if path.is_file() and not path.name.endswith("-shm"))
    return hashlib.sha256(b"".join(path.name.encode() + path.read_bytes() for path in files)).hexdigest()


class Answers:
    """A fake inviter. Like a real one, it accepts only the same key again once it has vouched."""

    def __init__(self, device: NodeStore, watching: Watching) -> None:
        self._device = device
        self._watching = watching
        self.key: SiteKey | None = None

    async def __call__(
        self, invite: Invite, key: SiteKey, _config: Config, name: str, *_: object, app: str
    ) -> tuple[Joined, tuple[str, ...]]:
        device, told = self._device, proof(invite, key)
        answer = device.run(
            lambda tx: invite_validation.redeem_invite(device.context, tx, invite.invite_id, told, name)
        )
        assert not isinstance(answer, CloseCode), "the joiner came back with another key"
        assert isinstance(answer, InviterReply)
        self.key, self._watching.vouched = key, True
        membership = verify_admission_untrusted(
            answer.records, MESH_ID, FOUNDER.public_key, key.site, device.time.now_ms
        )
        return Joined(answer.records, membership, "nas"), ("127.0.0.1:4747",)


@pytest.mark.slow
async def test_a_joiner_stopped_at_any_step_can_retry(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Copy the home before each step. `join` with the same invite must complete every copy."""
    inviter = NodeStore.founded(tmp_path / "inviter.db", FIRST, TestTime(wall_ms()))
    invite, home = make_invite(inviter), tmp_path / "home"
    (tmp_path / "images").mkdir()
    watching = Watching(home, tmp_path / "images")
    answers = Answers(inviter, watching)
    hooks: list[Callable[[str, tuple[Any, ...]], None]] = [watching.audit]
    sys.addaudithook(lambda event, arguments: [hook(event, arguments) for hook in hooks] and None)
    monkeypatch.setattr(invite_join, "pair", answers)
    with monkeypatch.context() as patch:
        patch.setattr(database_file, "Database", partial(Database, fault=watching.step))
        await invite_join.join(home, invite.text(), name="phone")
    hooks.clear()
    assert_whole(home, answers)
    assert len([image for image in watching.images if not image.vouched]) >= 2
    assert len([image for image in watching.images if image.vouched]) > 6
    for image in watching.images:
        if Home(image.path).founded:
            assert image.vouched
        else:
            again = make_invite(inviter) if not image.vouched and not _has_key(image.path) else invite
            await invite_join.join(image.path, again.text(), name="phone")
        assert_whole(image.path, answers)
    inviter.context.db.close()


def _has_key(home: Path) -> bool:
    """Return whether the home has a key. Without one it is a new device and needs a new invite."""
    return (home / "site.key").exists()


def assert_whole(path: Path, answers: Answers) -> None:
    home = Home.load(path)
    key = home.site_key()
    assert key == answers.key or key.site != FIRST.site
    storage = Storage.open(database_file.database_of(home, key), key)
    try:
        assert storage.engine.context.membership.is_peer(key.site, key.public_key)
        with storage.engine.context.transaction() as tx:
            assert meta.read_bytes(tx, meta.INCARNATION) == home.incarnation()
    finally:
        storage._close()
    assert home.port
    assert home.config.name == "phone"
    assert not home.unfinished_path.exists()
