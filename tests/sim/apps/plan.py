"""The parameters of a run, derived from its seed and its tier.

The tier *everyday* has long runs of ordinary use. The tier *accidents* has short runs in which devices also lose data,
clocks or membership.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from meshnode.limits import CATCH_UP_BACKLOG, LIVE_BACKLOG
from sim.apps.schema import Schema, TypedSchema, random_schema
from sim.chance import Chance

EVERYDAY, ACCIDENTS = "everyday", "accidents"
TRANSACTIONS: Final = {EVERYDAY: 150, ACCIDENTS: 50}
TRANSACTIONS_IN: Final = {"write": 1, "race": 2, "crash": 1, "put": 1, "write_tasks": 1}  # in each action

ALWAYS: Final = {"write": 42, "race": 7, "pause": 3, "cut": 5, "connect": 5, "sync": 2, "restart": 2}
"""The actions of every run, with their weights. Each is a function in `actions`."""

EVERYDAY_FEATURES: Final = {
    "crashes": {"crash": 3},
    "resolution": {"resolve": 5},
    "migrations": {"migrate": 3},
    "put": {"put": 4},
    "undo": {"revert": 2, "undo": 2},
    "rules": {"edit_note": 10},  # a further table has merge rules
    "reader": {},  # the last device may not write
    "blobs": {"fill_quota": 1},
    "compaction": {"compact": 2},
    "history_days": {"days_pass": 1},
    "bundles": {"carry_bundle": 3},
    "folder": {"carry_folder": 6, "cut": 3},
    "late_join": {"join": 1},
    "relay": {},  # each device connects only to its neighbors
    "dangling": {},  # the application does not enforce foreign keys
    "profile": {},  # the application has a random one
    "typed": {},  # the application embeds the node, and has a typed table instead of a file
    "turns": {},  # the devices sync after every step
}
PROGRAM_FEATURES: Final = {
    "observer": {},  # every commit is read and judged
    "database": {},  # the application embeds the node, and uses `node.database`
    "declared_versions": {},  # it passes `version` to `db.migration`
    "failed_migrations": {"fail_to_migrate": 2},
    "starter_rows": {"change_starter_row": 6},
    "pages": {"write_page": 10, "migrate": 1},  # its migrations derive, convert and number a further table's rows
    "accepts": {},  # a release also reads the older versions since the last that converted values
    "late_pairing": {},  # devices are paired after the application was installed and used
    "tasks": {"write_tasks": 20, "interrupt": 3},  # further tables show whether transactions are whole
}
ACCIDENT_FEATURES: Final = {
    "backups": {"back_up": 4, "restore": 3},
    "repair": {"repair": 1, "rebuild": 2},
    "release": {"release": 4},
    "file_backups": {"copy_file": 4, "put_file_back": 3},
    "eviction": {"evict": 4, "sync": 3},
    "clocks": {"set_clock": 3},
    "retirement": {"retire": 1},
}
# Each "up to date" is checked. Asking for the status hastens a capture, so half of the runs do without.
STATUS_FEATURES: Final[dict[str, dict[str, int]]] = {"status": {}}
FEATURES: Final = EVERYDAY_FEATURES | PROGRAM_FEATURES | ACCIDENT_FEATURES | STATUS_FEATURES
"""A run has about a third of its tier's features, so that each pair meets often and no run is too disturbed."""

RARE: Final = ("typed", "turns")  # half as likely as the others, because they exclude so much

EXCLUDED_BY: Final = {
    "typed": {"migrations", "blobs", "dangling", "profile", "turns"},
    "turns": {"resolution", "undo", "folder"},  # a plain file has no conflicts and no undo
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The parameters of one run."""

    seed: int
    schema: Schema
    simulator: str = "apps"  # its folder in tests/sim
    tier: str = EVERYDAY
    features: tuple[str, ...] = ()
    steps: tuple[tuple[int, str], ...] = ()  # each action has a number, which seeds its choices
    is_shortened: bool = False  # some of the seed's steps are left out
    devices: int = 3
    job_s: float = 0.001  # mean time of a job on a thread
    latency_s: float = 0.005
    batch_events: int = 128  # events per frame; with few, a cut connection delivers part of a transaction
    catch_up_backlog: int = CATCH_UP_BACKLOG  # backlog length from which current state is sent first
    live_backlog: int = LIVE_BACKLOG  # backlog length from which new events overtake it


def plan_of(
    seed: int, features: Sequence[str] | None = None, steps: Sequence[int] | None = None, tier: str = EVERYDAY
) -> Plan:
    """Derive the plan for a seed. `features` replaces its choice, and `steps` keeps only those steps."""
    chance = Chance(seed, "plan")
    if features is None:
        features = _features(chance.branch("features"), tier)
    every = _steps(chance.branch("steps"), features, TRANSACTIONS[tier])
    devices = chance.branch("devices").pick((2, 2, 2, 3, 3, 3, 3, 4, 5) if tier == EVERYDAY else (3,))
    if "reader" in features or "late_join" in features:
        devices = max(devices, 3)  # two write from the start
    schema = random_schema(Chance(seed, "schema"), with_profile="profile" in features)
    if "database" in features:  # the application never closes its file
        schema.profile = replace(schema.profile, when_closed=False)
    return Plan(
        seed=seed,
        schema=TypedSchema() if "typed" in features else schema,
        tier=tier,
        features=tuple(features),
        steps=tuple(each for each in every if steps is None or each[0] in steps),
        is_shortened=steps is not None,
        devices=devices,
        job_s=chance.pick((0.0002, 0.001, 0.005)),
        latency_s=chance.pick((0.001, 0.005, 0.04)),
        batch_events=chance.pick((128, 128, 1, 3)),
        catch_up_backlog=chance.pick((CATCH_UP_BACKLOG, CATCH_UP_BACKLOG, 10)),
        live_backlog=chance.pick((LIVE_BACKLOG, 6)) if "observer" in features else LIVE_BACKLOG,
    )


def _features(chance: Chance, tier: str) -> list[str]:
    features = [name for name in EVERYDAY_FEATURES if chance.hit(0.17 if name in RARE else 0.35)]
    if tier == ACCIDENTS:  # the accidents happen to files, and the outcome of a merge rule is exact only without them
        features = [name for name in features if name not in (*RARE, "rules")]
        features += chance.some(list(ACCIDENT_FEATURES), 0.3) or [chance.pick(list(ACCIDENT_FEATURES))]
    for name, excluded in EXCLUDED_BY.items():
        if name in features:
            features = [each for each in features if each not in excluded]
    if tier == EVERYDAY:
        features += _program_features(chance.branch("program"), features)
    return features + chance.branch("status").some(list(STATUS_FEATURES), 0.5)


def _program_features(chance: Chance, others: Sequence[str]) -> list[str]:
    """Choose how the application uses the node. Most use `node.database`, and the others' files are adopted."""
    if "typed" in others:
        return ["observer", "tasks"]
    if chance.hit(0.25):
        return ["observer", *chance.some(["tasks"], 0.5)]
    features = ["observer", "database", *chance.some(["starter_rows", "late_pairing", "declared_versions"], 0.55)]
    features += chance.some(["tasks"], 0.75)
    # Upgrades and new installations are what such an application must get right, so they have a second chance.
    features += chance.some([name for name in ("migrations", "late_join") if name not in others], 0.4)
    if "migrations" in (*others, *features) and "turns" not in others and chance.hit(0.5):
        features.append("failed_migrations")
    own = chance.branch("accepts and positions")
    # Migrations that ran apart leave conflicts, which devices that take turns must not have.
    if "migrations" in (*others, *features) and "turns" not in others and own.hit(0.45):
        features += ["pages", *own.some(["accepts"] if "declared_versions" in features else [], 0.8)]
    return features


def _steps(chance: Chance, features: Sequence[str], transactions: int) -> list[tuple[int, str]]:
    weights = [*ALWAYS.items(), *(each for name in features for each in FEATURES[name].items())]
    actions = [action for action, weight in weights for _ in range(weight)]
    if "turns" in features:
        actions = [each for each in actions if each not in ("race", "cut", "interrupt", "connect", "fill_quota")]
    steps: list[tuple[int, str]] = []
    while transactions > 0:
        steps.append((len(steps), action := chance.pick(actions)))
        transactions -= TRANSACTIONS_IN.get(action, 0)
    return steps
