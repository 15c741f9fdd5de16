"""Begin a run under the last release, so that this one starts from its homes, with events that no peer has yet.

That part runs in another process, on the release's own sandbox and devices. The log then carries over.
"""

import asyncio
import pickle
import shutil
import subprocess
import tempfile
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from sim.apps.cluster import Finding
from sim.apps.harness import run_to_end, sandboxed
from sim.identity.cells import Places
from sim.identity.log import Log
from sim.identity.mesh import Mesh
from sim.identity.plan import plan_of
from sim.identity.steps import begin, take_step

TESTS: Final = Path(__file__).parents[2]
SHARED_MODULES: Final = ("batch", "cluster", "disruptions", "harness", "plan", "program", "seed")  # of `sim.apps`
# What the release signs stays valid, so it gets no feature that it is known to get wrong.
FEATURES: Final = ("database", "counted_ids", "dense_ids", "equal_rows", "relay", "migrations", "compaction")
STEPS: Final = 30
OTHER_SEED: Final = 10**9  # is added, so that a device which joins later draws other keys
UPGRADE_S: Final = 60


class State(NamedTuple):
    """What the other process hands over."""

    log: Log
    places: Places
    tags: dict[object, int]
    may_lack_proof: set[str]  # the devices' names
    writes: int
    trace: list[str]
    findings: list[Finding]
    now_s: float


async def begin_under_last_release(mesh: Mesh) -> None:
    """Let two devices pair and work under the last release, and start them under this one."""
    for device in mesh.devices:
        device.folder.rmdir()  # the other process creates it
    _run_last_release(mesh)
    state: State = pickle.loads((mesh.folder / "state").read_bytes())
    mesh.note("\n".join(["under the last release:", *state.trace]))
    if state.findings:  # its faults say nothing about this release
        await _begin_afresh(mesh)
        return
    mesh.log, mesh.places, mesh.memory.tags = state.log, state.places, state.tags
    mesh.may_lack_proof = {each for each in mesh.devices if each.name in state.may_lack_proof}
    mesh.happened["writes"] = state.writes
    await asyncio.sleep(state.now_s + UPGRADE_S)
    for device in mesh.devices[:2]:
        await mesh.reopen(device)
        mesh.did(device, "upgrades")


async def _begin_afresh(mesh: Mesh) -> None:
    for device in mesh.devices:
        shutil.rmtree(device.folder)
        device.folder.mkdir()
    mesh.did(mesh.devices[0], "begins afresh after a fault of the last release")
    await begin(mesh)


def _run_last_release(mesh: Mesh) -> None:
    from compat.builds import LAST_RELEASE, checkout_last_release, python  # the other process lacks these

    (mesh.folder / "state").write_bytes(pickle.dumps(mesh.plan))
    with tempfile.TemporaryDirectory() as folder:
        build = checkout_last_release(Path(folder))
        archive = subprocess.check_output(["git", "archive", LAST_RELEASE, "sim", "support"], cwd=TESTS)
        subprocess.run(["tar", "-x", "-C", build], input=archive, check=True)
        shutil.copytree(TESTS / "sim/identity", build / "sim/identity", dirs_exist_ok=True)
        for name in SHARED_MODULES:
            shutil.copy(TESTS / f"sim/apps/{name}.py", build / "sim/apps")
        python(build, "-c", f"import {__name__} as module; module.main({str(mesh.folder)!r})")


def main(name: str) -> None:
    """Run in the other process, on the folder with this name."""
    folder = Path(name)
    plan, trace = pickle.loads((folder / "state").read_bytes()), []
    features = tuple(name for name in plan.features if name in FEATURES)
    plan = replace(plan, seed=plan.seed + OTHER_SEED, features=features)
    with sandboxed(plan) as (sandbox, _):
        mesh = Mesh(plan, sandbox, folder, trace.append)
        mesh.memory.has_lines = not mesh.has("counted_ids")  # it fuses the lines of two lists with one id
        mesh.memory.reuses_ids = False  # it takes a new row for an edit of a similar one that had its id
        run_to_end(mesh, _work(mesh))
    writes, unproven = mesh.happened["writes"], {each.name for each in mesh.may_lack_proof}
    state = State(mesh.log, mesh.places, mesh.memory.tags, unproven, writes, trace, mesh.findings, sandbox.loop.now_s)
    (folder / "state").write_bytes(pickle.dumps(state))


async def _work(mesh: Mesh) -> None:
    """Take steps with negative numbers, and end with a write on each device that the other lacks."""
    mesh.log.step = -STEPS - 3
    await begin(mesh)
    names = [name for _, name in plan_of(mesh.plan.seed, mesh.plan.features).steps if name != "pair"]
    for number, name in enumerate([*names[:STEPS], "cut", "race"], -STEPS - 2):
        await take_step(mesh, number, name)
    for device in mesh.members:
        await device.start()
        await device.flush()
