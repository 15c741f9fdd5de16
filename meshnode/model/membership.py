"""Evaluate mesh membership as a pure function of the set of records (protocol §9).

Two authorities may retire each other while apart, and a stolen one can give its records any date. Time therefore cannot
decide between records. Seniority does:

1. The founder, which is the recovery key, is the most senior. Any other authority has a *path*: the chain of promotions
   that leads from the founder to it. The path that sorts first is senior.
2. Authorities are *settled* in that order. Settling one applies the records that it signed while it held the role, and
   queues the sites that it promoted.
3. No other site can change a settled site's role or retire it, so a junior cannot affect a senior.
4. Last, the sites that were never authorities may retire themselves.

A retirement lists the records of the retired site that it *honours*. No other counts, even if it is dated before the
cutoff, so a retired authority cannot admit a device by backdating.
"""

from bisect import bisect_left, insort
from collections import defaultdict
from collections.abc import Iterable
from heapq import heappop, heappush
from typing import NamedTuple

import msgspec

from meshnode.model.ancestry import PREVIOUS_WRITE, UNKNOWN_WRITE
from meshnode.model.conflict import SITE_OF_RANK
from meshnode.model.hlc import LAST, ZERO, Hlc, beyond_skew, hlc_of_rank, tick
from meshnode.model.record import AUTHORITY, MEMBER, READER, Record, Retirement, Role, Void, Vouch
from meshnode.model.site import site_id_of
from meshnode.model.verdict import VOIDED

type Step = tuple[Hlc, bytes]
"""One promotion in the chain from the founder: the role record's `issued` and id."""
type Path = tuple[Step, ...]
"""An authority's seniority. Paths compare lexicographically, and the smallest is the most senior."""
type Span = tuple[Hlc | None, Hlc | None]
"""An HLC interval that excludes its lower bound and includes its upper bound. None is unbounded."""


class Member(msgspec.Struct, frozen=True):
    """A vouched-for site, as described by the effective records."""

    site: bytes
    public_key: bytes
    name: str
    admitted: bytes  # record id of the vouch that admitted it
    vouched_by: bytes  # signer of the latest vouch, which also sets the name
    vouched_at: Hlc
    path: Path | None = None  # None unless it is or was an authority
    role_starts: tuple[Hlc, ...] = ()  # ascending; a role applies above its start, up to the next start
    roles: tuple[str, ...] = ()  # the role from each of `role_starts`
    role_ids: tuple[bytes, ...] = ()  # the record that set each role
    cutoff: Hlc | None = None  # set if retired; anything that it dated later is rejected
    honours: frozenset[bytes] = frozenset()  # ids of the records that it signed and that outlast its retirement
    latest: Hlc = ZERO  # highest `issued` of the effective records about this site
    admitted_at: Hlc = ZERO  # `issued` of its earliest vouch
    initial_role: str = MEMBER  # applies up to the first role record
    retired_at: Hlc = LAST  # when the cutoff was set, which may be later than the cutoff itself

    def role_at(self, hlc: Hlc) -> str:
        """Return the role set by the last role record issued before `hlc`, or the initial role if there is none."""
        index = bisect_left(self.role_starts, hlc)
        return self.roles[index - 1] if index else self.initial_role

    @property
    def role(self) -> str:
        return self.roles[-1] if self.roles else MEMBER

    @property
    def is_invited_reader(self) -> bool:
        """Whether it joined as a reader and still is one. A demoted member has had every event already."""
        return self.initial_role == self.role == READER

    def spans(self) -> list[Span]:
        """Return the disjoint, ascending spans in which this site's events are accepted.

        Those are the times in which it was not a reader, up to its retirement `cutoff`. A bound of None is unlimited.
        """
        starts: list[Hlc | None] = [None, *self.role_starts]
        ends: list[Hlc | None] = [*self.role_starts, None]
        spans: list[Span] = []
        for start, end, role in zip(starts, ends, (self.initial_role, *self.roles), strict=True):
            if self.cutoff is not None and (end is None or end > self.cutoff):
                end = self.cutoff
            is_empty = start is not None and end is not None and end <= start
            if role == READER or is_empty:
                continue
            if spans and spans[-1][1] == start and start is not None:  # it continues the previous span
                spans[-1] = (spans[-1][0], end)
            else:
                spans.append((start, end))
        return spans


def acceptable_beyond(new: Member | None, old: Member | None) -> bool:
    """Compare two versions of a member: return whether `new` accepts events at an HLC at which `old` does not.

    None stands for a site that is not a member, and so has no accepted events.
    """
    if new is None or new is old:
        return False
    old_spans = old.spans() if old is not None else []
    return any(not any(_within(span, other) for other in old_spans) for span in new.spans())


def _within(inner: Span, outer: Span) -> bool:
    """Return whether one span lies inside another. A bound of None is unlimited."""
    (low, high), (floor, ceiling) = inner, outer
    above = floor is None or (low is not None and low >= floor)
    return above and (ceiling is None or (high is not None and high <= ceiling))


class Membership(msgspec.Struct, frozen=True):
    """The result of membership evaluation. Immutable, so any thread may read it."""

    founder: bytes
    founder_key: bytes
    counted: frozenset[bytes]  # ids of the records that take effect
    by_site: dict[bytes, Member]
    voids: dict[bytes, tuple[Void, ...]] = {}  # effective voids, by signer
    void_ids: frozenset[bytes] = frozenset()  # record ids of all voids, effective or not
    voided: dict[bytes, Hlc] = {}  # `issued` of the cancelled records, by record id

    def key_of(self, site: bytes) -> bytes | None:
        """Return the public key of the founder or a vouched-for site, even a retired one."""
        member = self.by_site.get(site)
        if member is not None:
            return member.public_key
        return self.founder_key if site == self.founder else None

    def judge(self, site: bytes, hlc: Hlc) -> str | None:
        """Return why an event by `site` at `hlc` is dropped, or None (protocol §9).

        An event is dropped if its signer is unknown, has voided it, or was retired or a reader at that time. The first
        reason that applies is returned. The founder is not in `by_site`, and may always write.
        """
        member = self.by_site.get(site)
        if member is None:
            return None if site == self.founder else "unknown-signer"
        if self.voids and self.is_void(site, hlc):
            return VOIDED
        if member.cutoff is not None and hlc > member.cutoff:
            return "retired-signer"
        if member.roles and member.role_at(hlc) == READER:
            return "role"
        return None

    def is_kept_by_author(self, site: bytes, hlc: Hlc) -> bool:
        """Return whether an event is dropped only because its author was no longer a member (protocol §9.5).

        That excludes the writes which a retirement revokes on purpose, with a cutoff in the past.
        """
        member = self.by_site.get(site)
        if member is None:
            return True
        return self.judge(site, hlc) == "retired-signer" and hlc > member.retired_at and member.role != READER

    def is_settled(self, site: bytes, hlc: Hlc) -> bool:
        """Return whether `site` is an active member that has no voids, and whose role does not change from `hlc` on."""
        member = self.by_site.get(site)
        is_active = member is not None and member.cutoff is None and site not in self.voids
        return is_active and all(start < hlc for start in self.by_site[site].role_starts)

    def is_revoked(self, clock: bytes) -> bool:
        """Return whether the write with this rank or clock is dropped for good. A voided one is signed again."""
        is_marker = clock in (PREVIOUS_WRITE, UNKNOWN_WRITE)
        return not is_marker and self.judge(clock[SITE_OF_RANK], hlc_of_rank(clock)) not in (None, VOIDED)

    def is_void(self, site: bytes, hlc: Hlc) -> bool:
        """Return whether `site` has cancelled this reading of its clock (protocol §16)."""
        return any(void.covers(hlc) for void in self.voids.get(site, ()))

    def skip_voids(self, site: bytes, hlc: Hlc) -> Hlc:
        """Return the first reading from `hlc` on that `site` has not cancelled."""
        for void in self.voids.get(site, ()):
            if void.covers(hlc):
                hlc = tick(Hlc(hlc.physical, void.logical), 0)  # a void spares the counters above its `logical`
        return hlc

    def voids_and_voided(self) -> frozenset[bytes]:
        """Return the ids of the voids, and of the records that they cancel (protocol §16)."""
        return self.void_ids.union(self.voided)

    def unsendable(self, now_ms: int) -> frozenset[bytes]:
        """Return the ids of the cancelled records that a peer would reject, because they are still future-dated."""
        return frozenset(each for each, issued in self.voided.items() if beyond_skew(issued.physical, now_ms))

    def role_at(self, site: bytes, hlc: Hlc) -> str | None:
        """Return the role of `site` at `hlc`, or None if it was never admitted."""
        member = self.by_site.get(site)
        if member is None:
            return AUTHORITY if site == self.founder else None
        return member.role_at(hlc)

    def may_sign(self, site: bytes, hlc: Hlc) -> bool:
        """Return whether a record that `site` issues at `hlc` about a junior site would take effect."""
        member = self.by_site.get(site)
        if member is None:
            return site == self.founder
        return member.path is not None and member.cutoff is None and member.role_at(hlc) == AUTHORITY

    def retired(self, site: bytes) -> Hlc | None:
        """Return the site's cutoff, or None if it is not retired."""
        member = self.by_site.get(site)
        return None if member is None else member.cutoff

    def is_peer(self, site: bytes, public_key: bytes) -> bool:
        """Return whether `site` is in the keyring with this key and is not retired (protocol §7)."""
        return self.key_of(site) == public_key and self.retired(site) is None

    def latest_about(self, site: bytes) -> Hlc:
        """Return the highest `issued` of the effective records about `site`. A new record must be later."""
        member = self.by_site.get(site)
        return ZERO if member is None else member.latest

    def members(self) -> list[Member]:
        """Return every vouched-for site, ordered by site id."""
        return [self.by_site[site] for site in sorted(self.by_site)]

    def has_joined(self, site: bytes) -> bool:
        """Return whether another member was admitted before a site, which therefore did not create the mesh."""
        first = min(self.members(), key=lambda each: each.admitted_at, default=None)
        return first is not None and first.site != site

    def last_admission(self) -> Hlc:
        """Return when the newest active member was admitted."""
        return max((each.admitted_at for each in self.by_site.values() if each.cutoff is None), default=ZERO)

    def last_reader_admission(self) -> Hlc:
        """Return the latest admission of a site that joined as a reader, or ZERO.

        Values that were deleted by then may be missing on any device (protocol §8.14).
        """
        return max((each.admitted_at for each in self.by_site.values() if each.initial_role == READER), default=ZERO)


class _VouchEntry(NamedTuple):
    issued: Hlc
    signer: bytes
    record_id: bytes
    vouch: Vouch


class _RoleEntry(NamedTuple):
    issued: Hlc
    signer: bytes
    record_id: bytes
    role: str


class _Subject(msgspec.Struct):
    """The effect on one site of the records evaluated so far."""

    vouches: list[_VouchEntry] = []  # sorted by issued, signer, record id
    roles: list[_RoleEntry] = []  # sorted by issued, signer, record id
    admitted: bytes = b""  # the first effective vouch
    paths: list[Path] = []  # promotions that are queued once the site has a vouch
    cutoff: Hlc | None = None
    retired_at: Hlc = LAST
    honours: frozenset[bytes] | None = None  # None until it is retired
    latest: Hlc = ZERO  # highest `issued` of the effective records about it

    def role_at(self, hlc: Hlc) -> str:
        index = bisect_left(self.roles, (hlc,))  # a 1-tuple sorts before every longer one: roles issued below hlc
        return self.roles[index - 1].role if index else MEMBER

    def initial_role(self) -> str:
        """Return `reader` if the site was invited as one, and otherwise `member`.

        The inviter of a reader signs the vouch and the role with the same clock.
        """
        if not self.roles:
            return MEMBER
        first, vouch = self.roles[0], self.vouches[0]
        came_with_vouch = first.issued == vouch.issued and first.signer == vouch.signer
        return READER if came_with_vouch and first.role == READER else MEMBER

    def retire(self, retirement: Retirement) -> None:
        """Add a retirement. Several combine to the strictest result, so their order does not matter."""
        honours = frozenset(retirement.honours)
        times = retirement.cutoff, max(retirement.cutoff, retirement.issued)
        self.cutoff, self.retired_at = times if self.cutoff is None else min(times, (self.cutoff, self.retired_at))
        self.honours = honours if self.honours is None else self.honours & honours


class _Evaluation:
    """One evaluation of a set of records. `settled` maps each processed authority to its path."""

    def __init__(self, records: Iterable[Record], founder_key: bytes) -> None:
        """Group the distinct records by signer, in the order of issue, and queue the founder to be settled first."""
        self.founder = site_id_of(founder_key)
        self.founder_key = founder_key
        self.counted: set[bytes] = set()
        self.settled: dict[bytes, Path] = {}
        self.subjects: defaultdict[bytes, _Subject] = defaultdict(_Subject)
        self.voids: dict[bytes, tuple[Void, ...]] = {}
        self.voided: dict[bytes, Hlc] = {}
        self._signed_voids: defaultdict[bytes, dict[bytes, Void]] = defaultdict(dict)
        self._queue: list[tuple[Path, bytes]] = [((), self.founder)]
        self._signed: defaultdict[bytes, list[tuple[Hlc, bytes, Record]]] = defaultdict(list)
        for record in {record.record_id: record for record in records}.values():
            body = record.body
            # Records about the founder have no effect.
            if isinstance(body, Vouch | Role | Retirement) and body.site != self.founder:
                self._signed[record.signer].append((body.issued, record.record_id, record))
            elif isinstance(body, Void):
                self._signed_voids[record.signer][record.record_id] = body
        for signed in self._signed.values():
            signed.sort(key=lambda item: item[:2])

    def run(self) -> Membership:
        """Settle the authorities by seniority, and then apply what other sites have signed about themselves."""
        while self._queue:
            path, site = heappop(self._queue)
            # A site that was promoted several times is queued once for each. Its most senior path comes first.
            if site not in self.settled:
                self.settled[site] = path
                self._apply_voids(site)
                self._apply_records_of(site, path)
        for site, subject in self.subjects.items():
            if subject.vouches and site not in self.settled:
                self._apply_voids(site)
        self._apply_self_retirements()
        by_site = {site: self._member(site, subject) for site, subject in self.subjects.items() if subject.vouches}
        void_ids = frozenset(each for signed in self._signed_voids.values() for each in signed)
        counted = frozenset(self.counted)
        return Membership(self.founder, self.founder_key, counted, by_site, self.voids, void_ids, self.voided)

    def _apply_voids(self, signer: bytes) -> None:
        """Cancel the records that a signer voided. A retired signer's voids count only if they are honoured."""
        honours = None if signer == self.founder else self.subjects[signer].honours
        signed = sorted(self._signed_voids.get(signer, {}).items())
        voids = {record_id: void for record_id, void in signed if honours is None or record_id in honours}
        if not voids:
            return
        self.counted.update(voids)
        self.voids[signer] = tuple(voids.values())
        for issued, record_id, _ in self._signed.get(signer, ()):
            if any(void.covers(issued) for void in voids.values()):
                self.voided[record_id] = issued

    def _apply_records_of(self, signer: bytes, path: Path) -> None:
        for issued, record_id, record in self._signed.get(signer, ()):
            if self._may_sign(signer, issued, record_id):
                self._apply(record, issued, path)

    def _may_sign(self, signer: bytes, issued: Hlc, record_id: bytes) -> bool:
        """Return whether a record's signer was an authority then and, if it is retired, the record is honoured."""
        if signer == self.founder:
            return True
        signer_state = self.subjects[signer]
        if signer_state.role_at(issued) != AUTHORITY:
            return False
        if signer_state.cutoff is None:
            return True
        return issued <= signer_state.cutoff and record_id in (signer_state.honours or ())

    def _apply(self, record: Record, issued: Hlc, path: Path) -> None:
        """Apply one record of the authority with this `path` to the site that the record is about."""
        body = record.body
        assert isinstance(body, Vouch | Role | Retirement)
        voided = record.record_id in self.voided
        # A void must not bring back a retired device, or an authority that stepped down.
        if voided and not isinstance(body, Retirement) and body.site != record.signer:
            return
        if isinstance(body, Vouch):
            # A site id is the hash of its key, so this vouch would give the site another device's key.
            if site_id_of(body.public_key) != body.site:
                return
        elif body.site in self.settled and body.site != record.signer:
            return  # the subject is senior to the signer
        self.counted.add(record.record_id)
        subject = self.subjects[body.site]
        if not voided:  # new records must be dated after `latest`, so a wrong clock must not raise it
            subject.latest = max(subject.latest, issued)
        if isinstance(body, Retirement):
            subject.retire(body)
        elif isinstance(body, Vouch):
            subject.admitted = subject.admitted or record.record_id
            insort(
                subject.vouches, _VouchEntry(issued, record.signer, record.record_id, body), key=lambda item: item[:3]
            )
        else:
            insort(subject.roles, _RoleEntry(issued, record.signer, record.record_id, body.role))
            if body.role == AUTHORITY:
                subject.paths.append((*path, (issued, record.record_id)))
        if subject.vouches:  # a promotion takes effect only once the site is a member
            while subject.paths:
                heappush(self._queue, (subject.paths.pop(), body.site))

    def _apply_self_retirements(self) -> None:
        """Retire the sites that have left the mesh, except authorities, whose records are already applied."""
        for site, signed in self._signed.items():
            subject = self.subjects.get(site)
            # A site without a vouch was never a member.
            if site in self.settled or subject is None or not subject.vouches:
                continue
            cutoff = subject.cutoff  # self-retirements after a cutoff set by others have no effect
            for issued, record_id, record in signed:
                body = record.body
                if isinstance(body, Retirement) and body.site == site and (cutoff is None or issued <= cutoff):
                    self.counted.add(record_id)
                    subject.latest = max(subject.latest, issued)
                    subject.retire(body)

    def _member(self, site: bytes, subject: _Subject) -> Member:
        """Build a member from its records. The latest vouch names it, and the first dates its admission."""
        issued, signer, _, vouch = subject.vouches[-1]
        return Member(
            site=site,
            public_key=vouch.public_key,
            name=vouch.name,
            admitted=subject.admitted,
            vouched_by=signer,
            vouched_at=issued,
            path=self.settled.get(site),
            role_starts=tuple(each.issued for each in subject.roles),
            roles=tuple(each.role for each in subject.roles),
            role_ids=tuple(each.record_id for each in subject.roles),
            cutoff=subject.cutoff,
            retired_at=subject.retired_at,
            honours=subject.honours or frozenset(),
            latest=subject.latest,
            admitted_at=subject.vouches[0].issued,
            initial_role=subject.initial_role(),
        )


def evaluate_membership(records: Iterable[Record], founder_key: bytes) -> Membership:
    """Evaluate verified records, starting from the founder's public key. Order and duplicates do not matter.

    Records whose signer is not admitted have no effect, so their signatures need not be verified yet.
    """
    return _Evaluation(records, founder_key).run()
