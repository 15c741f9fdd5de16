"""Trac on two devices, through trac-admin and its model classes."""

import asyncio
from pathlib import Path

import pytest
from support.applications import (
    APPS_PYTHON,
    Device,
    adopt,
    agreed,
    apart,
    assert_settled,
    new_and_used,
    sync,
    two_devices,
)


class Trac(Device):
    database = "project/db/trac.db"
    driver = "trac_environment.py"

    async def admin(self, *arguments):
        return await self.run(Path(APPS_PYTHON).with_name("trac-admin"), self.folder / "project", *arguments)


@pytest.fixture
async def devices(tmp_path):
    async with two_devices(tmp_path, Trac) as pair:
        await asyncio.gather(*(each.admin("initenv", "Project", "sqlite:db/trac.db") for each in pair))
        yield pair


@new_and_used
async def test_tickets_and_wiki_pages_merge(devices, used):
    a, b = devices
    await a.do(
        "report('Crash', description='It stops at startup'); report('Spam'); report('Ship', milestone='milestone1')",
        "write('Plan', 'draft')",
    )
    if used:
        await b.do("report('Slow', customer='Library'); comment('Slow', 'profiled'); write('Notes', 'kept')")
    await adopt(a, b, used=used)

    async with apart(a, b):
        await a.do(
            "comment('Crash', 'seen', description='Trac stops at startup'); tickets()['Spam'].delete()",
            "report('Typo'); write('Plan', 'by a'); rename_milestone('milestone1', 'beta')",
        )
        await b.do(
            "comment('Crash', 'fixed', description='It stops at login', status='closed')",
            "report('Leak', customer='School'); attach('Leak', 'heap.txt')",
            "write('Plan', 'by b'); write('Plan', 'by b again')",
        )

    view = await agreed(a, b)
    assert view["tickets"] == {
        "Crash": {"status": "closed", "description": "Trac stops at login", "comments": ["seen", "fixed"]},
        "Ship": {"status": "new", "milestone": "beta", "comments": ["Milestone renamed"]},
        "Typo": {"status": "new"},
        "Leak": {"status": "new", "customer": "School", "files": ["heap.txt"]},
        **({"Slow": {"status": "new", "customer": "Library", "comments": ["profiled"]}} if used else {}),
    }
    assert view["pages"] == {"Plan": ["draft", "by a", "by b", "by b again"], **({"Notes": ["kept"]} if used else {})}
    assert view["milestones"] == ["beta", "milestone2", "milestone3", "milestone4"]
    # Pairing gave "Crash" the id that "Slow" had on b, so b's edit was made under a stale id.
    stale = [("ticket", "changetime"), ("ticket", "description"), ("ticket", "status"), *[("ticket_change", "")] * 3]
    listed = [("value", *each) for each in (("cache", "generation"), *stale)]  # the first is an equal sum
    await assert_settled(a, b, only_on_b=listed * used)


async def test_new_environment_does_not_bring_back_default_permissions(devices):
    a, b = devices
    before = await a.do("permissions.revoke_permission('anonymous', 'TICKET_VIEW')")
    await adopt(a, b)
    assert "TICKET_VIEW" not in before["public"]
    assert await agreed(a, b) == before


async def test_environment_with_only_a_wiki_page_is_not_new(devices):
    a, b = devices
    await b.do("write('Notes', 'kept')")
    with pytest.raises(AssertionError, match="`--existing merge` if it was used separately"):
        await adopt(a, b)
    await b.node.adopt_file(b.file, existing="merge")
    await sync(a, b)
    assert (await agreed(a, b))["pages"] == {"Notes": ["kept"]}
