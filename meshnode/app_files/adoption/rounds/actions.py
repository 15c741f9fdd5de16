"""Choose what a round does next. Nothing here has an effect: `working_copy` gathers the facts and does the work.

A round goes through the actions once, in their order, and skips those that the facts do not call for. Any action may
end the round. If work is left, the next round starts from the top with fresh facts.

Suppose that the application commits a row, and a peer's edit arrives afterwards:

| Round          | Facts                            | Actions                                    | Checkout   |
|----------------|----------------------------------|--------------------------------------------|------------|
| For the commit | `has_captured`, `has_unsigned`   | CAPTURE, FOLLOW_ROOTS, CHECK_OUT           | IF_PENDING |
| For the edit   | `is_thorough`, `has_store_work`  | PREPARE, CAPTURE, FOLLOW_TABLES, CHECK_OUT | IF_EDITS   |

The first round signs the row in its checkout's transaction, finds no pending row, and never locks the file.
"""

from enum import Enum, IntEnum, auto
from typing import Final

import msgspec

_PARTS: Final = 1000  # in a longer backlog, the oldest commits are signed together
_HURRIED_PARTS: Final = 16
_PATIENT_PLANS: Final = 5  # how often a checkout gives way to the application's commits, before it hurries
_STEADY_MS: Final = 2000


class Facts(msgspec.Struct, frozen=True, kw_only=True):
    """What a round knows so far."""

    is_thorough: bool  # more than the file's rows may have changed since a round left no work

    # What the round has found in the file
    has_captured: bool = False
    has_new_version: bool = False  # the file has been migrated
    was_behind: bool = False  # before that, a member had a version that the file had not
    last_note: tuple[int, float] | None = None
    needs_position: bool = False  # the file's ids have overflowed, its rows were replaced, or it names another mesh

    # As of the last action
    declares_migrations: bool = False
    has_finished_block: bool = False  # a declared migration has yet to be signed
    has_unread_commits: bool = False  # capture stops at the end of a migration
    has_new_schemas: bool = False  # a member has published a schema change
    has_unsigned: bool = False  # captured rows may await their signature
    has_deferred: bool = False  # others could not be signed at the last attempt
    has_store_work: bool = False  # the store has rows or conflicts for the file, or a capture to save
    needs_file_write: bool = False  # a plan was spoiled, a run-time table has appeared, or the notes must be cleared
    writes_paused: bool = False  # the node was restored, and is fetching its own events


class Action(IntEnum):
    PREPARE = auto()  # give the file its triggers, a position that the store expects, and this device's root folders
    CAPTURE = auto()
    SIGN_MIGRATION = auto()
    AWAIT_QUIET = auto()  # rows that waited for a migration can now be written, but its tool may not have finished
    SIGN_AND_REPEAT = auto()
    FOLLOW_SCHEMAS = auto()
    SIGN = auto()  # one page
    FOLLOW_ROOTS = auto()  # a change of root folders waits until the writes under the old ones are captured
    FOLLOW_TABLES = auto()  # create those that other members' applications have created
    AWAIT_OWN_EVENTS = auto()  # a checkout during the pause would skip repairs, and some are never tried again
    CHECK_OUT = auto()


def next_action(facts: Facts, after: Action | None) -> Action:
    """Return the first action that is due after the last one. A checkout always ends the round."""
    is_due = {
        Action.PREPARE: facts.is_thorough,
        Action.CAPTURE: True,
        Action.SIGN_MIGRATION: facts.has_new_version or facts.has_finished_block,
        Action.AWAIT_QUIET: facts.has_new_version and facts.was_behind and not facts.declares_migrations,
        Action.SIGN_AND_REPEAT: facts.has_unread_commits,
        Action.FOLLOW_SCHEMAS: facts.has_new_schemas,
        # Otherwise the checkout signs them in its own transaction, which saves one.
        Action.SIGN: facts.is_thorough and (facts.has_unsigned or facts.has_deferred),
        Action.FOLLOW_ROOTS: facts.has_captured,
        Action.FOLLOW_TABLES: facts.is_thorough,
        Action.AWAIT_OWN_EVENTS: facts.writes_paused,
        Action.CHECK_OUT: True,
    }
    return next(action for action in Action if action > (after or 0) and is_due[action])


class Checkout(Enum):
    """How far a checkout goes. All but the first begin by signing a page of captured rows."""

    NONE = auto()
    IF_PENDING = auto()  # plan only if the store has rows for the file; no repair or changeset is waiting
    IF_EDITS = auto()  # plan, and write the file if a row changes
    ALWAYS = auto()  # plan, and give the file a new position in any case


def choose_checkout(facts: Facts) -> Checkout:
    if facts.needs_position or facts.needs_file_write:
        return Checkout.ALWAYS
    if facts.is_thorough:
        return Checkout.IF_EDITS
    return Checkout.IF_PENDING if facts.has_unsigned or facts.has_store_work else Checkout.NONE


class SpoiledPlans:
    """Decides who waits when the application commits between a checkout's plan and its write, which *spoils* the plan.

    At first the checkout gives way: it releases the file's lock, and a later round plans again. To get its turn in the
    end, it then keeps the lock, and shortens that time by signing more commits together.
    """

    def __init__(self) -> None:
        self.count = 0  # since the file was last current
        self._last_ms = 0

    @property
    def parts(self) -> int:
        """Into how many changesets capture may split the file's commits."""
        return _PARTS if self.count < _PATIENT_PLANS else _HURRIED_PARTS

    def gives_way(self, now_ms: int, *, is_small: bool) -> bool:
        """Count a spoiled plan, and return whether to release the lock.

        Under steady saving every plan is spoiled, so a small one is made again under the lock at once.
        """
        is_steady, self._last_ms = now_ms - self._last_ms < _STEADY_MS, now_ms
        self.count += 1
        return self.count <= _PATIENT_PLANS and not (is_steady and is_small)
