"""Histories with migrations that derive, convert and number rows, and the faults that must be caught in them."""

import pytest

from sim.apps import faults
from sim.apps.scenarios import THREE_MIGRATIONS, act, play

pytestmark = pytest.mark.slow

FEATURES = ("observer", "database", "declared_versions", "migrations", "pages", "accepts")


async def writing_at_an_older_version(mesh):
    a, b = mesh.members
    await mesh.pages.write(a)
    await act(mesh, a, "sync", "migrate")
    await mesh.pages.write(b)  # without a picture
    await act(mesh, a, "sync", "migrate")
    await mesh.pages.write(b, is_empty=True)
    await mesh.pages.write(b, edits=True)
    await act(mesh, b, "sync", "migrate", "sync")


async def numbering_in_two_orders(mesh):
    await act(mesh, mesh.members[0], "cut")
    for device in mesh.members:
        await mesh.pages.write(device)
    await act(mesh, mesh.members[0], "sync")


@pytest.mark.parametrize(
    ("script", "fault", "checker"),
    [
        (writing_at_an_older_version, faults.accepts_ignored, "values_are_converted"),
        (numbering_in_two_orders, faults.computed_defaults_unsigned, "pages_are_migrated"),
    ],
)
def test_a_history_passes_unless_its_fault_is_planted(script, fault, checker):
    assert play(script, *FEATURES, schema=THREE_MIGRATIONS).findings == []
    with fault():
        assert play(script, *FEATURES, schema=THREE_MIGRATIONS).failed == {checker}
