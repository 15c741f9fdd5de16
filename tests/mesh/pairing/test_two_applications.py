"""Nodes of different applications never end up in one mesh (protocol §10.7)."""

import asyncio
from contextlib import AsyncExitStack

import pytest
from support.waiting import eventually

from meshnode import Node, PairingError, UsageError, join, restore
from meshnode.errors import ErrorText
from meshnode.mesh.pairing import mesh_app
from meshnode.mesh.pairing.nearby_guest import pair_nearby

pytestmark = pytest.mark.slow


@pytest.fixture
async def start(tmp_path):
    """Return a function that opens a device's node, in an application's home or, without `app`, a plain one."""
    async with AsyncExitStack() as nodes:

        async def start(device, app="", **options):
            home = home_of(tmp_path / device, app)
            node = Node.open(home, name=device, listen="127.0.0.1", mdns_enabled=False, **options)
            return await nodes.enter_async_context(node)

        yield start


def home_of(data_folder, app):
    return data_folder / "meshnode-apps" / app if app else data_folder


async def by_invite(host, guest, role="member"):
    await guest.join((await host.invite(role=role)).invite, leave_members=True)


async def by_digits(host, guest, role="member"):
    opened = await host.nearby_open(role=role)

    async def is_asking():
        return (await guest.join_status()).code

    async def confirm():
        asked = await host.nearby(seen="open", timeout_s=60)
        await host.nearby_answer(asked.code, yes=True)
        await eventually(is_asking)
        await guest.pair_answer(asked.code, yes=True)

    confirming = asyncio.create_task(confirm())
    try:
        await guest.pair(opened.addresses[0], leave_members=True)
    finally:
        confirming.cancel()


async def refused(pairing):
    with pytest.raises(PairingError, match="another application") as caught:
        await pairing
    assert (caught.value.outcome, caught.value.text) == ("refused", ErrorText.OTHER_APP)


async def names(node):
    return sorted(member.name for member in await node.members())


WAYS = pytest.mark.parametrize("pair", [by_invite, by_digits])


@WAYS
async def test_only_the_same_application_joins(start, pair):
    desk, lap, phone = await start("desk", "shopping"), await start("lap", "diary"), await start("phone", "shopping")
    await refused(pair(desk, lap))
    await pair(desk, phone)
    assert (await names(desk), await names(lap)) == (["desk", "phone"], ["lap"])


@pytest.mark.parametrize("confirm", [False, True])
async def test_a_new_home_is_refused_without_using_the_invite(start, tmp_path, confirm):
    desk = await start("desk", "shopping")
    created = await desk.invite(confirm=confirm)
    await refused(start("lap", "diary", invite=created.invite))
    await refused(join(home_of(tmp_path / "lap", "diary"), created.invite))
    assert (await desk.invited(created.id)).state == "open"


async def test_a_new_home_is_refused_before_any_digits_are_shown(start, tmp_path):
    desk = await start("desk", "shopping")
    opened = await desk.nearby_open()
    await refused(pair_nearby(home_of(tmp_path / "lap", "diary"), opened.addresses[0], ask=pytest.fail))
    assert (await desk.nearby()).state == "open"


@WAYS
@pytest.mark.parametrize("is_relay_first", [False, True])
async def test_a_relay_pairs_with_one_application_only(start, pair, is_relay_first):
    relay, diary, shopping = await start("relay"), await start("desk", "diary"), await start("lap", "shopping")
    await (pair(relay, diary) if is_relay_first else pair(diary, relay, "authority"))
    await refused(pair(relay, shopping))
    await refused(pair(shopping, relay))
    await pair(relay, await start("phone", "diary"))
    assert await names(relay) == ["desk", "phone", "relay"]


async def test_a_second_relay_learns_the_application_from_the_first(start):
    first, second, third = [await start(name) for name in ("first", "second", "third")]
    await by_invite(first, second, "authority")
    await by_invite(first, await start("desk", "diary"))
    await by_invite(first, third, "authority")
    await eventually(lambda: second.storage.read(lambda tx: mesh_app.read(tx, "")))
    shopping = await start("lap", "shopping")
    for relay in second, third:
        await refused(by_invite(relay, shopping))


async def test_a_relay_learns_the_application_of_a_mesh_that_was_paired_without_names(start, tmp_path):
    relay, desk = await start("relay"), await start("desk")
    await by_invite(relay, desk)
    await desk.close()
    (tmp_path / "moved" / "meshnode-apps").mkdir(parents=True)
    desk.home.path.rename(home_of(tmp_path / "moved", "diary"))
    await start("moved", "diary")
    await eventually(lambda: relay.storage.read(lambda tx: mesh_app.read(tx, "")))
    await refused(by_invite(relay, await start("lap", "shopping")))


async def test_a_backup_is_not_restored_as_another_application(start, tmp_path):
    desk, backup = await start("desk", "diary"), tmp_path / "diary.backup"
    await by_invite(desk, await start("lap", "diary"))
    await desk.backup(backup)
    other, same = home_of(tmp_path / "new", "shopping"), home_of(tmp_path / "new", "diary")
    with pytest.raises(UsageError, match="backup of the application 'diary', not of 'shopping'"):
        await asyncio.to_thread(restore, backup, other)
    assert not other.exists()
    assert (await asyncio.to_thread(restore, backup, same)).name == "desk"
