"""Decide which rows a file shows, so that its constraints hold. `decide` reads no database and changes no argument.

Rows that were valid on their own devices may not be valid together. Two things hide one:

- A *clash*: a row that comes earlier in `_in_order` has one of its unique values. If the two are equal apart from
  their keys, or that value's rule is `merge`, the loser is a duplicate, and the winner is its survivor.
- A missing parent, unless a survivor or ON DELETE SET NULL gives the reference another value. That *maps* the row,
  which may change its unique values, and so cause or end a clash.

Tables are decided in groups, parents first. Within a group, an attempt starts with every row shown, and only ever
hides:

1. Follow the references, until no more rows are hidden or mapped.
2. Find the clashes. Hide the losers of the first stage that has any, and go back to step 1. Duplicates come first,
   because merging two parents can make their children equal.

So rows that only need each other are shown, and the order in which rows arrived plays no part.

In a group that refers to itself, a winner can lose its parent later, and would leave its loser hidden for nothing. The
attempt is then repeated, with that winner's clashes in a later stage. If it happens again, the row is undermining
itself, like a child that displaces its own parent. From then on it comes last, and loses its clashes.

A *fixed* row takes part, but its own verdict cannot change.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from functools import lru_cache
from itertools import chain
from typing import Final, NamedTuple

from msgspec.structs import replace

from meshnode.app_files.adoption.state import references
from meshnode.app_files.adoption.state.base_rows import UNFIT, BaseRow, Hidden, Verdict
from meshnode.app_files.adoption.state.bindings import BoundTable
from meshnode.app_files.sqlite.tables import Reference, Unique, Values, differing
from meshnode.model.profiles import OnClash
from meshnode.store.tables.pending_rows import RowId

RULES: Final = 3
"""Raise this when the same rows get other verdicts, or a base row stores more about them."""


_ATTEMPTS: Final = 8  # every attempt keeps the constraints, so the limit can only leave a row hidden for nothing
_DEFERRED, _DEMOTED = 1, 2  # a row's `failed_wins`: its clashes are decided late, or it loses them

type _Claim = tuple[int, bytes]


class World(NamedTuple):
    """Rows of one group of tables, and all that deciding them takes."""

    tables: Mapping[str, BoundTable]  # by name, those outside the group too
    group: Collection[int]  # the numbers of the tables to decide
    rows: Mapping[RowId, BaseRow]  # an unfit or unsigned one stays as it is
    settled: Mapping[RowId, BaseRow]  # the other rows that they refer to, and the survivors of those
    optional: Collection[tuple[RowId, str]] = ()  # the references, by their cells, that need no parent
    leftovers: Collection[tuple[RowId, str]] = ()  # the dangling ones whose id another row has


def decide(world: World) -> dict[RowId, Verdict]:
    """Return the verdict on each of the world's rows."""
    if (plain := _all_shown(world)) is not None:
        return plain
    rows = _connect(world)
    for _ in range(_ATTEMPTS):
        failed_winners = [row for row in _Attempt(rows).run() if row.failed_wins < _DEMOTED]
        if not failed_winners:
            break
        for row in failed_winners:
            row.failed_wins += 1
    verdicts = {row.id: row.verdict() for row in rows if not row.is_fixed}
    return {row: verdicts.get(row) or Verdict(base, []) for row, base in world.rows.items()}


def _all_shown(world: World) -> dict[RowId, Verdict] | None:
    """Return the verdicts if no two rows share a claim and each has the parents that it names. Otherwise return None.

    This is a shortcut: an attempt starts with every row shown, and would find nothing to change.
    """
    if any(base.hidden in UNFIT or base.unsigned for base in world.rows.values()):
        return None
    tables, targets = {table.no: table for table in world.tables.values()}, _targets(world)
    tokens = defaultdict[_Claim, list[object]](list)  # of the parents that have each claim
    for (table_no, _), base in chain(world.rows.items(), world.settled.items()):
        if table_no in targets and not (base.hidden or base.mapped):
            own = base.mesh_row
            for target in targets[table_no]:
                if claim := target.claim([own.get(name) for name in target.columns or ()]):
                    tokens[table_no, claim].append(own.get(tables[table_no].token or ""))

    @lru_cache(maxsize=None, typed=True)  # many rows have the same parent
    def parent_claim(reference: Reference, cell: object, *values: object) -> _Claim | None:
        """Return the claim of a foreign key's values if a shown row has them, and the token that the cell names."""
        parent, claim = world.tables[reference.parent], reference.target.claim(values) or b""
        child = dict(zip((reference.cell, *reference.columns), (cell, *values), strict=True))
        token = references.decode(reference, child)
        found = tokens.get((parent.no, claim), ())
        needs_token = token is not None and parent.token is not None and reference.target.is_key
        return (parent.no, claim) if found and (token in found or not needs_token) else None

    verdicts, taken = {}, set[_Claim]()
    for row, base in world.rows.items():
        table, own, parents = tables[row.table_no], base.mesh_row, set[_Claim]()
        for claim in (claims := table.checks.claims(own)):
            if (row.table_no, claim) in taken:
                return None
            taken.add((row.table_no, claim))
        for reference in table.app.references:
            if None not in (values := reference.parent_values(own)):
                if (found := parent_claim(reference, own.get(reference.cell), *values)) is None:
                    return None
                parents.add(found)
        shown = replace(base, hidden=Hidden.NO, rival=None, mapped={}, aliases=[], disturbed=False, merged=False)
        shown.claims, shown.parents = claims, sorted(parents)
        verdicts[row] = Verdict(shown, [])
    return verdicts


class _Link(NamedTuple):
    reference: Reference
    claim: _Claim
    named: list[_Row]  # several rows may have the value
    is_optional: bool  # the row is shown even without this parent
    is_leftover: bool


class _Row:
    """A row while it is decided."""

    def __init__(self, row: RowId, table: BoundTable, base: BaseRow, *, is_fixed: bool) -> None:
        self.id = row
        self.table = table
        self.base = base
        self.mesh_row = base.mesh_row
        self.is_fixed = is_fixed  # it is settled, or only the file has it
        self.links: list[_Link] = []
        self.children: list[_Row] = []
        self.referred: set[str] = set()  # the columns that rows of its group may refer to
        self.own_claims = base.claims if is_fixed else table.checks.claims(self.mesh_row)
        # Over all attempts
        self.failed_wins = 0  # how often it won a clash and then did not keep the value
        self.had = set(self.own_claims)  # every claim that it has had
        self.is_disturbed = False  # a clash has hidden it, or its key was mapped
        # In the current attempt
        self.hidden = base.hidden
        self.rival: _Row | None = None
        self.mapped = base.mapped
        self.claims = self.own_claims
        self.unmet: list[Reference] = []  # the references without a parent
        self.is_merged = False

    @property
    def file_row(self) -> Values:
        return {**self.mesh_row, **self.mapped} if self.mapped else self.mesh_row

    def update_claims(self) -> None:
        """Compute the row's unique values again, since a mapped reference may be part of one."""
        if not self.is_fixed:
            self.claims = self.table.checks.claims(self.file_row) if self.mapped else self.own_claims
            self.had.update(self.claims)

    def survivor(self) -> _Row | None:
        """Return this row if it is shown, or the shown row that it duplicates."""
        row = self
        while row.hidden is Hidden.DUPLICATE and row.rival is not None:
            row = row.rival
        return None if row.hidden else row

    def verdict(self) -> Verdict:
        """Return the outcome, with the parents and former claims by which a later change finds the row again."""
        parents = {link.claim for link in self.links}
        # A mapped row depends on the parent that it names, and on the survivor that the file shows.
        for link in self.links if self.mapped else ():
            if (claim := link.reference.claim(self.file_row)) is not None:
                parents.add((link.claim[0], claim))
        base = replace(
            self.base,
            hidden=self.hidden,
            rival=self.rival.id.key if self.rival else None,
            mapped=self.mapped,
            claims=self.claims,
            parents=sorted(parents),
            aliases=sorted(self.had.difference(self.claims)),
            disturbed=self.is_disturbed,
            merged=self.hidden is Hidden.DUPLICATE and self.is_merged,
        )
        return Verdict(base, self.unmet)


# --- References


def _connect(world: World) -> list[_Row]:
    """Return the rows that could be shown, each linked to the rows that its references name."""
    tables = {table.no: table for table in world.tables.values()}
    rows = [
        _Row(row, tables[row.table_no], base, is_fixed=base.unsigned is not None)
        for row, base in sorted(world.rows.items())
        if base.hidden not in UNFIT
    ]
    settled = {row: _Row(row, tables[row.table_no], base, is_fixed=True) for row, base in world.settled.items()}
    for each in settled.values():
        each.rival = settled.get(RowId(each.id.table_no, each.base.rival or b""))
    by_claim = _index_by_claim(world, sorted((*rows, *settled.values()), key=lambda row: row.id))
    for row in rows:
        for reference in () if row.is_fixed else row.table.app.references:
            _link(world, row, reference, by_claim)
    return rows


def _link(world: World, row: _Row, reference: Reference, by_claim: Mapping[_Claim, list[_Row]]) -> None:
    table = world.tables[reference.parent]
    claim = reference.claim(row.mesh_row)
    if claim is None:
        return
    token = references.decode(reference, row.mesh_row)
    is_dangling = token == references.DANGLING
    parents = [] if is_dangling else by_claim.get((table.no, claim), [])
    if token is not None and table.token is not None and reference.target.is_key:
        parents = [each for each in parents if each.mesh_row[table.token] == token]
    is_optional = is_dangling or (row.id, reference.cell) in world.optional
    is_leftover = (row.id, reference.cell) in world.leftovers
    row.links.append(_Link(reference, (table.no, claim), parents, is_optional, is_leftover))
    for parent in parents:
        parent.children.append(row)


def _targets(world: World) -> defaultdict[int, set[Unique]]:
    """Return the keys and unique indexes that the group's foreign keys refer to, by table."""
    targets = defaultdict[int, set[Unique]](set)
    for table in world.tables.values():
        for reference in table.app.references if table.no in world.group else ():
            targets[world.tables[reference.parent].no].add(reference.target)
    return targets


def _index_by_claim(world: World, rows: Iterable[_Row]) -> dict[_Claim, list[_Row]]:
    """Index the possible parents by the unique values that the group's foreign keys refer to.

    Also adds the columns of those values to each row's `referred`.
    """
    targets, by_claim = _targets(world), defaultdict(list)
    for row in rows:
        # A write through the API may refer to a parent's mapped key. Within the group, no mapping is final yet.
        has_final_mapping = row.mapped and row.id.table_no not in world.group
        versions = (row.mesh_row, row.file_row) if has_final_mapping else (row.mesh_row,)
        for target in targets[row.id.table_no] if row.hidden not in UNFIT else ():
            row.referred.update(target.columns or ())
            for claim in {target.claim([each.get(name) for name in target.columns or ()]) for each in versions}:
                if claim is not None:
                    by_claim[row.id.table_no, claim].append(row)
    return by_claim


class _Followed(NamedTuple):
    mapped: Values
    unmet: list[Reference]
    is_orphan: bool


def _follow(row: _Row) -> _Followed:
    """Lead each reference to its parent, else to its survivor, else to null. Otherwise the row is an orphan.

    A link is optional if the application itself left it dangling, or if it is undeclared and its parent never existed.
    A leftover is parked, so that it does not join the row that another device has inserted under its id.
    """
    mapped: Values = {}
    parent_claims = dict[Reference, bytes | None]()
    unmet = []
    is_orphan = False
    for link in row.links:
        reference = link.reference
        if any(not parent.hidden and _has_referenced_values(parent, link) for parent in link.named):
            parent_claims[reference] = link.claim[1]
        elif parent := next(filter(None, map(_Row.survivor, link.named)), None):
            values = [parent.file_row.get(name) for name in reference.parent_columns]
            mapped.update(zip(reference.columns, values, strict=True))
            parent_claims[reference] = reference.target.claim(values)
        elif link.is_leftover:
            mapped[reference.columns[0]] = references.parked(row.mesh_row[reference.columns[0]])
        elif not link.is_optional:
            unmet.append(reference)
            if reference.on_delete == "SET NULL" and all(name in row.table.app.columns for name in reference.columns):
                mapped.update(dict.fromkeys(reference.columns))
            else:
                is_orphan = True
    if mapped and not _is_valid_mapping(row, {**row.mesh_row, **mapped}, parent_claims):
        return _Followed({}, unmet, is_orphan=True)
    return _Followed(mapped, unmet, is_orphan)


def _has_referenced_values(parent: _Row, link: _Link) -> bool:
    """Return whether the file shows a parent with the referenced values. Only mapping can have changed them."""
    reference = link.reference
    values = [parent.file_row.get(name) for name in reference.parent_columns] if parent.mapped else None
    return values is None or reference.target.claim(values) == link.claim[1]


def _is_valid_mapping(row: _Row, view: Values, needed: Mapping[Reference, bytes | None]) -> bool:
    """Return whether `view`, the row after mapping, has a full key and passes its table's checks.

    `needed` has the claim of each reference's parent. Two references may share a column, so mapping one must not lead
    the other to a different parent.
    """
    agree = all(each.claim(view) in (claim, None) for each, claim in needed.items())
    return agree and None not in row.table.app.key_of(view) and not row.table.checks.problem(view)


# --- Clashes


class _Attempt:
    """One run of the two steps. Each step visits only the rows that the one before has affected."""

    def __init__(self, rows: list[_Row]) -> None:
        self._rows = rows
        self._holders: dict[_Claim, set[_Row]] = defaultdict(set)  # the shown rows that have each claim
        self._stages: list[dict[_Row, _Row]] = [{}, {}, {}, {}]  # each loser that is still shown, with its winner
        self._children = {row: list(row.children) for row in rows}  # a winner gains those of its duplicates
        self._mappings: dict[_Row, list[Values]] = defaultdict(list)  # those tried for each row, to detect a loop
        self._has_clashed = False

    def run(self) -> set[_Row]:
        """Decide the rows, and return the winners whose losers ended up hidden for nothing."""
        for row in self._rows:
            if not row.is_fixed:
                row.hidden = Hidden.NO
                row.rival = None
                row.mapped = {}
                row.claims = row.own_claims
        self._cascade([row for row in self._rows if row.links])
        self._find_clashes(self._rows)
        while losers := next(filter(None, self._stages), None):
            self._has_clashed = True
            hidden = dict(losers)
            for loser, winner in hidden.items():
                loser.hidden = Hidden.DUPLICATE if _is_duplicate(winner, loser) else _clash_kind(winner, loser)
                loser.rival = winner
                loser.is_disturbed = True
                if loser.hidden is Hidden.DUPLICATE:
                    loser.is_merged = loser.table.app.is_merged(loser.claims, winner.claims)
                    # The loser's children now refer to the winner, and must be followed again if it is hidden.
                    self._children[winner] += self._children[loser]
            followed = self._cascade([child for row in hidden for child in self._children[row]])
            self._find_clashes({*hidden, *followed})
        # Read every outcome first, because updating one row's reason would change the next one's.
        outcomes = [(row, _follow(row), row.survivor()) for row in self._rows if row.hidden]
        return {failed_winner for each in outcomes if (failed_winner := self._update_reason(*each))}

    def _cascade(self, rows: Iterable[_Row]) -> set[_Row]:
        """Follow the references of these rows, then of the children of those that change. Return all that changed."""
        changed = set()
        while wave := [(row, _follow(row)) for row in set(rows) if not row.hidden]:
            parents: list[_Row] = []
            for row, followed in wave:
                mapped, row.unmet, is_orphan = followed
                if not is_orphan and mapped == row.mapped:
                    continue
                changed.add(row)
                # Keys that refer to each other can pass values round for ever.
                if is_orphan or mapped in self._mappings[row]:
                    row.hidden = Hidden.ORPHAN
                    # After a clash, the row may be an orphan only because that clash hid its parent.
                    row.is_disturbed |= self._has_clashed
                    parents.append(row)
                    continue
                self._mappings[row].append(mapped)
                before, row.mapped = row.file_row, mapped
                # Its children are affected only if a column that they may refer to has changed.
                if differing(before, row.file_row, list(row.referred)):
                    row.is_disturbed = True
                    parents.append(row)
            rows = [child for row in parents for child in self._children[row]]
        return changed

    def _find_clashes(self, changed: Collection[_Row]) -> None:
        """Index the claims of rows that have changed, and decide again every clash that they were or are part of."""
        claims = []
        for row in changed:
            for stage in self._stages:
                stage.pop(row, None)
            for claim in row.claims:
                self._holders[row.id.table_no, claim].discard(row)
                claims.append((row.id.table_no, claim))
            row.update_claims()
            for claim in () if row.hidden else row.claims:
                self._holders[row.id.table_no, claim].add(row)
                claims.append((row.id.table_no, claim))
        self._stage_losers(self._contenders(claims))

    def _stage_losers(self, contenders: set[_Row]) -> None:
        """Let each row, in order of precedence, keep all its unique values or lose. Put the losers in their stages."""
        keeper_by_claim: dict[_Claim, tuple[int, _Row]] = {}
        losers = []
        for place, row in enumerate(_in_order(contenders)):
            for stage in self._stages:
                stage.pop(row, None)
            wanted = [(row.id.table_no, claim) for claim in row.claims]
            if row.is_fixed or keeper_by_claim.keys().isdisjoint(wanted):
                keeper_by_claim.update(dict.fromkeys(wanted, (place, row)))
            else:
                losers.append((row, wanted))
        for row, wanted in losers:
            winners = [
                each for _, each in sorted({keeper_by_claim[claim] for claim in wanted if claim in keeper_by_claim})
            ]
            # Under a profile's rules, a row often loses its id to one row and is a duplicate of another.
            candidates = winners if row.table.app.rules else winners[:1]
            survivor = next((each for each in candidates if _is_duplicate(each, row)), None)
            winner = survivor or winners[0]
            # The stages are duplicates, other clashes, and then the same two for winners that an earlier attempt hid.
            stage_no = (2 if winner.failed_wins == _DEFERRED else 0) + (1 if survivor is None else 0)
            self._stages[stage_no][row] = winner

    def _contenders(self, claims: list[_Claim]) -> set[_Row]:
        """Return the shown rows that have these claims, and all that share a claim with those, however indirectly."""
        contenders, seen = set[_Row](), set[_Claim]()
        while claims:
            if (claim := claims.pop()) not in seen:
                seen.add(claim)
                rows = self._holders[claim] - contenders
                contenders |= rows
                claims += [(row.id.table_no, each) for row in rows for each in row.claims]
        return contenders

    def _update_reason(self, row: _Row, followed: _Followed, survivor: _Row | None) -> _Row | None:
        """Bring a hidden row's reason up to date. If no shown row is in its way, return the one that it lost to."""
        row.mapped, row.unmet = followed.mapped, followed.unmet
        row.update_claims()
        winner = row.rival
        holders = {each for claim in row.claims for each in self._holders[row.id.table_no, claim]}
        if survivor is not None:  # a duplicate, perhaps of another duplicate
            row.rival = survivor
        elif winner is None or followed.is_orphan:
            row.hidden, row.rival = Hidden.ORPHAN, None
        else:  # it lost a clash, but another row may have taken the value from the winner since
            row.rival = winner if winner in holders or not holders else _in_order(holders)[0]
            row.hidden = _clash_kind(row.rival, row)
        return None if survivor or holders else winner


def _in_order(rows: Iterable[_Row]) -> list[_Row]:
    """Sort rows by precedence: unsigned ones, which only the file has, and then by the time of their claims.

    Of rows with one id the oldest must come first (protocol §5.10), so a younger one's time is raised to the older's.
    """
    latest_by_id: dict[_Claim, bytes] = {}
    sort_keys = {}
    for row in sorted(rows, key=_seniority):
        claimed_at, seniority = row.base.order, _seniority(row)
        if row.table.token is not None:  # only then can rows share an id, which is their first claim
            id_claim = (row.id.table_no, row.claims[0])
            claimed_at = latest_by_id[id_claim] = max(claimed_at, latest_by_id.get(id_claim, b""))
        tier = seniority[0]
        sort_keys[row] = (tier, claimed_at, seniority)
    return sorted(sort_keys, key=sort_keys.__getitem__)


def _seniority(row: _Row) -> tuple[int, bool, int, RowId]:
    """Return a sort key: fixed rows first and demoted ones last, then those never deleted, then the oldest."""
    tier = 0 if row.is_fixed else 2 if row.failed_wins == _DEMOTED else 1
    # Tokens sort by the time of the insert.
    token = row.table.token
    return (tier, False, 0, row.id) if token is None else (tier, row.base.revived, row.mesh_row[token], row.id)


def _is_duplicate(winner: _Row, loser: _Row) -> bool:
    """Return whether the winner of a clash can stand for the loser, because a rule merges them or they are equal."""
    table = loser.table.app
    if table.is_merged(loser.claims, winner.claims):
        return True
    changed = differing(winner.file_row, loser.file_row, table.columns)
    shared = [*{*loser.claims} & {*winner.claims}]
    if any(each.on_clash is OnClash.CONFLICT and each.claim_in(shared) for each in table.rules):
        return False  # the profile wants a conflict even between equal rows
    renumber_rules = [each for each in table.renumbers if each.claim_in(shared)]
    if len(renumber_rules) < len(shared):  # they share a value that renumbering would not change
        return not changed
    # They share only numbers. Two equal sales may both get id 7 and still be two sales, so they are renumbered. But
    # under a key that the application has chosen, they are one row if only the rule's `incidental` columns differ.
    return not table.rowid_key and any(each.is_key and {*changed} <= {*each.incidental} for each in renumber_rules)


def _clash_kind(winner: _Row, loser: _Row) -> Hidden:
    return Hidden.SAME_ID if loser.table.is_numbered and winner.claims[0] == loser.claims[0] else Hidden.UNIQUE
