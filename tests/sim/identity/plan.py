"""The features and steps of a run, derived from its seed and its tier."""

from collections.abc import Sequence
from typing import Final

from sim.apps.plan import ACCIDENTS, EVERYDAY, Plan
from sim.chance import Chance
from sim.identity import workload
from sim.identity.schema import random_schema

STEPS: Final = {EVERYDAY: 100, ACCIDENTS: 70}

ALWAYS: Final = {"write": 42, "race": 9, "pause": 3, "cut": 7, "connect": 4, "sync": 3, "restart": 2, "pair": 2}
"""The actions of every run, with their weights."""

EVERYDAY_FEATURES: Final[dict[str, dict[str, int]]] = {
    **{name: {} for name in workload.FEATURES},
    "database": {},  # the application uses `node.database`; otherwise its file is adopted
    "counted_ids": {},  # it gives a new row the highest id plus one
    "dense_ids": {},  # its profile says `ids = "dense"`
    "dangling": {},  # it does not enforce foreign keys
    "used_files": {},  # devices have rows before they pair
    "relay": {},  # each device connects only to its neighbors
    "choices": {"choose": 8},
    "undo": {"undo": 3},
    "migrations": {"migrate": 3},
    "crashes": {"crash": 3},
    "compaction": {"compact": 2},
    "bundles": {"carry_bundle": 3},
    "turns": {},  # the devices sync after every step
    "last_release": {},  # two devices begin under it, and are upgraded with undelivered events
}
LIKELIHOODS: Final = {"database": 0.6, "turns": 0.12, "last_release": 0.15}  # any other feature's is 0.35
ACCIDENT_FEATURES: Final = {
    "backups": {"back_up": 5, "restore": 4},
    "repair": {"repair": 1, "rebuild": 3},
    "release": {"release": 5},
    "file_backups": {"copy_file": 5, "put_file_back": 4},
    "eviction": {"evict": 4},
}
FEATURES: Final = EVERYDAY_FEATURES | ACCIDENT_FEATURES

CONCURRENT: Final = ("race", "cut", "connect")  # the actions that devices which take turns leave out


def plan_of(
    seed: int, features: Sequence[str] | None = None, steps: Sequence[int] | None = None, tier: str = EVERYDAY
) -> Plan:
    """Derive the plan for a seed. `features` replaces its choice, and `steps` keeps only those steps."""
    chance = Chance(seed, "plan")
    if features is None:
        features = _features(chance.branch("features"), tier)
    every = enumerate(_actions(chance.branch("steps"), features, STEPS[tier]))
    return Plan(
        simulator="identity",
        seed=seed,
        schema=random_schema(chance.branch("schema"), with_migrations="migrations" in features),
        tier=tier,
        features=tuple(features),
        steps=tuple(each for each in every if steps is None or each[0] in steps),
        is_shortened=steps is not None,
        devices=chance.pick((2, 2, 3, 3, 3)),
        job_s=chance.pick((0.0002, 0.001, 0.005)),
        latency_s=chance.pick((0.001, 0.005, 0.04)),
        batch_events=chance.pick((128, 128, 1, 3)),
    )


def _features(chance: Chance, tier: str) -> list[str]:
    features = [name for name in EVERYDAY_FEATURES if chance.hit(LIKELIHOODS.get(name, 0.35))]
    if tier == ACCIDENTS:  # they happen to files that the application can close
        features = [name for name in features if name not in ("database", "turns")]
        features += chance.some(list(ACCIDENT_FEATURES), 0.3) or [chance.pick(list(ACCIDENT_FEATURES))]
    if "turns" in features:  # these have writes that were made apart
        features = [name for name in features if name not in ("used_files", "last_release")]
    return features


def _actions(chance: Chance, features: Sequence[str], count: int) -> list[str]:
    weights = [*ALWAYS.items(), *(each for name in features for each in FEATURES[name].items())]
    actions = [action for action, weight in weights for _ in range(weight)]
    if "turns" in features:  # a sync takes as long as several steps
        actions, count = [each for each in actions if each not in CONCURRENT], count // 3
    return [chance.pick(actions) for _ in range(count)]
