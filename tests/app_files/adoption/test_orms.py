"""Unmodified Django, SQLAlchemy and peewee applications sync between three nodes, as seen through each ORM."""

import pytest
from support.orm_mesh import adopt, agreed, offline, orm_mesh, sync

pytestmark = pytest.mark.slow

SCHEMA = "SELECT type, name, tbl_name, sql FROM sqlite_master ORDER BY name"


async def books(devices):
    """Return each author's titles with their tags. The devices must also agree on the ids."""
    catalogue = await agreed(devices, "catalogue")
    found = {name: {title: tags for _, title, _, tags in written} for _, name, written in catalogue}
    assert (len(found), sum(map(len, found.values()))) == (len(catalogue), sum(len(each[2]) for each in catalogue))
    return found


async def open_conflicts(device):
    return sorted((each.table, each.kind) for each in await device.node.conflicts())


@pytest.mark.parametrize("module", ["django_app", "sqlalchemy_app", "peewee_app"])
async def test_an_application_syncs_offline_work_from_adoption_to_release(tmp_path, module):
    async with orm_mesh(tmp_path, module) as devices:
        a, b, c = devices
        schema, inspected = b.sql(SCHEMA), await b.app("inspect_schema")
        expected = {"Austen": {"Emma": ["novel"]}}
        await a.app("add_author", "Austen", expected["Austen"])
        await adopt(devices)
        assert await books(devices) == expected

        # Every device adds parents with children, children of one parent, and the same unique tag.
        for round_no in range(2):
            async with offline(devices):
                for device in devices:
                    name = f"{device.name}{round_no}"
                    expected[name] = {f"{name} first": [name, "novel"], f"{name} second": [f"shared{round_no}"]}
                    await device.app("add_author", name, expected[name])
                    expected["Austen"][name] = [name, f"shared{round_no}"]
                    await device.app("add_book", "Austen", name, expected["Austen"][name])
            assert await books(devices) == expected
        assert await agreed(devices, "tags") == ["a0", "a1", "b0", "b1", "c0", "c1", "novel", "shared0", "shared1"]

        await c.app("set_copies", "b0", "b0 second", 7)
        await b.app("delete_author", "c1")
        await sync(devices)
        del expected["c1"]
        assert await books(devices) == expected
        catalogue = await agreed(devices, "catalogue")
        assert [book[1:3] for _, _, written in catalogue for book in written if book[2] != 1] == [["b0 second", 7]]

        # The ORM's schema tools notice nothing.
        assert await b.app("inspect_schema") == inspected
        await b.app("create_schema")
        if module == "django_app":
            assert await b.app("manage", "makemigrations", "--check") == "No changes detected\n"
            assert "class LibraryBook(" in await b.app("manage", "inspectdb")

        assert b.sql(SCHEMA) != schema
        await b.node.release_file()
        assert b.sql(SCHEMA) == schema
        await b.app("add_author", "Eliot", {"Romola": ["novel"]})
        await sync(devices)
        assert await books([a, c]) == expected
        assert await books([b]) == {**expected, "Eliot": {"Romola": ["novel"]}}


@pytest.mark.parametrize("module", ["sqlalchemy_app", pytest.param("django_app", marks=pytest.mark.full("variants"))])
async def test_a_new_child_brings_back_a_parent_that_the_orm_deleted(tmp_path, module):
    async with orm_mesh(tmp_path, module) as devices:
        a, b, c = devices
        await a.app("add_author", "Austen", {"Emma": ["novel"]})
        await adopt(devices)
        async with offline(devices):
            await a.app("delete_author", "Austen")
            await b.app("add_book", "Austen", "Persuasion", ["novel"])
            await c.app("add_author", "Eliot", {"Romola": ["novel"]})
        assert await books(devices) == {"Austen": {"Persuasion": ["novel"]}, "Eliot": {"Romola": ["novel"]}}


async def test_a_cascading_delete_hides_a_new_child_until_its_conflict_is_resolved(tmp_path):
    async with orm_mesh(tmp_path, "peewee_app") as devices:
        a, b, c = devices
        await a.app("add_author", "Austen", {"Emma": ["novel"]})
        await adopt(devices)
        async with offline(devices):
            await a.app("delete_author", "Austen")
            await b.app("add_book", "Austen", "Persuasion", ["novel"])
            await c.app("add_author", "Eliot", {"Romola": ["novel"]})
        assert await books(devices) == {"Eliot": {"Romola": ["novel"]}}

        (conflict,) = await c.node.conflicts("book")
        assert (conflict.kind, conflict.ours.value["title"]) == ("orphan", "Persuasion")
        await c.node.resolve_conflict(conflict.id, prefer="b")
        await sync(devices)
        restored = {"Emma": ["novel"], "Persuasion": ["novel"]}
        assert await books(devices) == {"Austen": restored, "Eliot": {"Romola": ["novel"]}}
        assert [await open_conflicts(device) for device in devices] == [[], [], []]


async def test_django_users_never_merge_or_swap_permissions(tmp_path):
    async with orm_mesh(tmp_path, "django_app") as devices:
        a, b, c = devices
        await adopt(devices)
        async with offline(devices):
            await a.app("add_user", "ann", "ann@a.example", "delete_user")
            await b.app("add_user", "bob", "bob@b.example", "view_book")
            await c.app("add_user", "cat", "cat@c.example", "add_tag", "taggers")
            await a.app("add_user", "sam", "sam@a.example", "change_user", "admins")
            await a.node.query("SELECT 1")  # signs the writes, so that a's claim to the name is the earlier one
            await b.app("add_user", "sam", "sam@b.example", "view_tag")
        others = {
            "ann@a.example": ["ann", "auth.delete_user"],
            "bob@b.example": ["bob", "library.view_book"],
            "cat@c.example": ["cat", "library.add_tag"],
        }
        assert await agreed(devices, "users") == {**others, "sam@a.example": ["sam", "auth.change_user"]}

        (conflict,) = await b.node.conflicts("auth_user")
        assert (conflict.kind, conflict.ours.value["email"]) == ("unique", "sam@b.example")
        await b.node.resolve_conflict(conflict.id, prefer="b")
        await sync(devices)
        assert await agreed(devices, "users") == {**others, "sam@b.example": ["sam", "library.view_tag"]}


async def test_separate_django_databases_merge(tmp_path):
    reordered = {"APPS": "library django.contrib.auth django.contrib.contenttypes"}
    async with orm_mesh(tmp_path, "django_app", {"b": reordered}) as devices:
        a, b, c = devices
        numbered = await a.app("permissions")
        assert await b.app("permissions") != numbered
        for device, permission in zip(devices, ("delete_user", "view_book", "add_tag"), strict=True):
            await device.app("add_user", device.name, f"{device.name}@example.org", permission, f"team {device.name}")
            await device.app("add_author", device.name, {f"by {device.name}": [device.name, "novel"]})
        await adopt([a])

        await b.node.wait_synced()
        assert "--existing merge" in (await b.node.adopt_file(b.file, whole=False)).waiting
        waited = await b.node.wait(timeout_s=0)
        assert not waited.complete
        assert "--existing merge" in waited.reason
        assert await books([b]) == {"b": {"by b": ["b", "novel"]}}

        await b.node.adopt_file(b.file, existing="merge")
        await adopt([c], existing="merge")
        await sync(devices)
        assert await agreed(devices, "permissions") == numbered
        assert await agreed(devices, "users") == {
            "a@example.org": ["a", "auth.delete_user"],
            "b@example.org": ["b", "library.view_book"],
            "c@example.org": ["c", "library.add_tag"],
        }
        assert await books(devices) == {name: {f"by {name}": [name, "novel"]} for name in "abc"}
        assert [await open_conflicts(device) for device in devices] == [[], [], []]


async def test_django_sees_no_lock_error_while_peers_are_idle(tmp_path):
    """`update_or_create` reads and then writes in one transaction, so it fails at once if anything else has written."""
    async with orm_mesh(tmp_path, "django_app") as devices:
        await devices[0].app("add_author", "Austen", {})
        await adopt(devices)
        await devices[1].app("count_copies", "Austen", "Emma", 200)
        await sync(devices)
        ((_, _, written),) = await agreed(devices, "catalogue")
        assert [book[1:3] for book in written] == [["Emma", 200]]
