"""Run a written history, on a fixed schema, under the same checkers as the random ones."""

from sim.apps import actions
from sim.apps.device import Device
from sim.apps.mesh import Mesh
from sim.apps.plan import Plan
from sim.apps.run import Outcome, Script, run
from sim.apps.schema import Schema, Table
from sim.chance import Chance

EVERYDAY_SEEDS = (8, 31, 285, 867, 11, 38, 281, 127)  # they have every feature, on few devices because each takes time
SCHEMA = Schema(
    [Table("rowid", ("t0", "t0"), uniques=("(u)",)), Table("rowid", ("t0", "t0"), ("ON DELETE CASCADE", ""))],
    [("convert", "t0")],
)
THREE_MIGRATIONS = Schema([Table("rowid", ("t0", "t0"))] * 2, [("add", "t0"), ("convert", "t0"), ("derive", "t1")])
TEXT_KEYS = Schema([Table("text", ("t0", "t0"), uniques=("(u)",)), Table("text", ("t0", "t0"))], [("convert", "t0")])


def play(script: Script, *features: str, devices: int = 2, schema: Schema = SCHEMA, **options: int) -> Outcome:
    """Run a script. `options` are further fields of `Plan`."""
    return run(Plan(seed=0, schema=schema, features=features, devices=devices, **options), script, tell=print)


async def act(mesh: Mesh, device: Device, *names: str) -> None:
    """Run some of the functions in `actions`."""
    for name in names:
        mesh.history.step += 1
        await getattr(actions, name)(mesh, device, Chance(0))
