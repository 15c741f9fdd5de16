"""A fresh engine for one vector case, with an in-memory database and the vector's clock and keyring."""

from __future__ import annotations

import itertools
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from meshnode.cli.conform.report import decode_hlc
from meshnode.codec.digest import blake3_256, derive_key
from meshnode.engine.apply.commit import commit_events
from meshnode.engine.core.environment import Environment
from meshnode.model.hlc import Hlc
from meshnode.model.member import Member
from meshnode.model.membership import Membership
from meshnode.model.scope import Scope
from meshnode.model.site import SiteKey, site_id_of
from meshnode.model.verdict import ValidationResult
from meshnode.runtime.engine import Engine
from meshnode.store.sqlite.database import Database

_BEFORE_ALL = Hlc(-1, 0)  # below every HLC, so a role that starts here always applies
_OWN_SEED = blake3_256(b"meshnode conform: this node")
_FOUNDER = SiteKey.from_seed(blake3_256(b"meshnode conform: founder"))
_PEER = bytes(16)  # the sender of every batch


@contextmanager
def fresh_engine(vectors: dict[str, Any]) -> Iterator[Engine]:
    """Create an engine with the file's mesh, clock and keyring, and no tables."""
    membership = _membership(vectors["keyring"])
    draws = itertools.count()
    env = Environment(
        wall_ms=lambda: int(vectors["now"]),
        random_bytes=lambda length: derive_key("meshnode conform", next(draws).to_bytes(8, "big"), length),
        sqlite=sqlite3,
    )
    engine = Engine.create(
        Database(Path(":memory:"), sqlite=sqlite3),
        env,
        key=SiteKey.from_seed(_OWN_SEED),
        mesh_id=bytes.fromhex(vectors["mesh_id"]),
        founder_public_key=_FOUNDER.public_key,
        incarnation=bytes(16),
        load=lambda _tx, _founder: membership,
    )
    try:
        yield engine
    finally:
        engine.close()


def deliver(engine: Engine, events: Sequence[bytes], scope: Scope) -> list[ValidationResult]:
    """Verify and commit events as a batch from a peer."""
    checked = engine.verify(events)
    context = engine.context
    return context.transact(
        lambda tx: commit_events(context, tx, checked, author_stream=False, scope=scope, peer=_PEER)
    )


def _membership(keyring: list[dict[str, Any]]) -> Membership:
    """Build the membership directly from the file's roles and cutoffs, without signed records."""
    members = [_member(entry) for entry in keyring]
    return Membership(_FOUNDER.site, _FOUNDER.public_key, frozenset(), {member.site: member for member in members})


def _member(entry: dict[str, Any]) -> Member:
    """Build a member that has always had the entry's role. Record ids are placeholders, since there are no records."""
    public_key = bytes.fromhex(entry["public_key"])
    retired = entry.get("retired")
    return Member(
        site=site_id_of(public_key),
        public_key=public_key,
        name="",
        admitted=bytes(32),
        vouched_by=_FOUNDER.site,
        vouched_at=Hlc(0, 0),
        role_starts=(_BEFORE_ALL,),
        roles=(entry["role"],),
        role_ids=(bytes(32),),
        cutoff=None if retired is None else decode_hlc(retired),
    )
