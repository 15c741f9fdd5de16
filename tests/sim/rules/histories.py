"""Steps for writing a history of edits by hand."""

import asyncio
from dataclasses import replace

import pytest

from sim.rules.run import play
from sim.rules.workload import plan_of

FIRST = {"views": 10, "body": "one\ntwo\nthree", "tags": "[]", "modified": 0, "title": "Milk"}


def history(*modes, devices=2, **table):
    """Turn a script into a test. It starts with the row FIRST on every device, and all devices cut off."""

    def decorate(script):
        async def whole(mesh):
            await mesh.notes.create(**table)
            await mesh.notes.insert(mesh.members[0], "k", **FIRST)
            await sync_and_part(mesh)
            await script(mesh, *mesh.members)

        @pytest.mark.parametrize("mode", modes)
        def test(mode):
            assert play(replace(plan_of(0, ()), features=(mode,), devices=devices), whole, print).findings == []

        return test

    return decorate


async def sync_and_part(mesh):
    await mesh.sync()
    for device in mesh.members:
        mesh.cut(device)


async def edit(mesh, device, key="k", **cells):
    await mesh.notes.save(device, key, (await mesh.notes.rows(device))[key], cells)
    await asyncio.sleep(1)


async def expect(mesh, key="k", conflicts=(), **cells):
    await sync_and_part(mesh)
    for device in mesh.members:
        row = (await mesh.notes.rows(device))[key]
        assert {name: row[name] for name in cells} == cells
        assert tuple(each.column for each in await device.node.conflicts()) == conflicts
