"""A member's role history, its retirement, and the clock spans in which its events are accepted (profile §9)."""

from __future__ import annotations

from bisect import bisect_left
from typing import TypeAlias

import msgspec

from meshnode.model.hlc import ZERO, Hlc
from meshnode.model.record import MEMBER, READER

Step: TypeAlias = tuple[Hlc, bytes]
"""One promotion in the chain from the founder: the role record's `issued` and id."""
Path: TypeAlias = tuple[Step, ...]
"""An authority's seniority. Paths compare lexicographically, and the smallest is the most senior."""
Span: TypeAlias = tuple[Hlc | None, Hlc | None]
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

    def role_at(self, hlc: Hlc) -> str:
        """Return the role set by the last role record issued before `hlc`, or the initial role if there is none."""
        index = bisect_left(self.role_starts, hlc)
        return self.roles[index - 1] if index else self.initial_role

    @property
    def role(self) -> str:
        return self.roles[-1] if self.roles else MEMBER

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
