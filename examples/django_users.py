"""Sync Django's users and permissions between two devices, without changing Django. Needs `pip install django`.

Each device creates a user while offline. In two plain databases both users would get the id 1. Here both are kept, each
with their own permission.
"""

import asyncio
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from meshnode import Node

SETTINGS = """
import os
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": os.environ["DATABASE"]}}
"""
ADD_USER = """
from django.contrib.auth.models import Permission, User
User.objects.create_user({name!r}).user_permissions.add(Permission.objects.get(codename={permission!r}))
"""
LIST_USERS = """
from django.contrib.auth.models import User
print({user.username: sorted(user.get_all_permissions()) for user in User.objects.order_by("username")})
"""


async def django(database: Path, *arguments: str) -> None:
    """Run a Django management command on a database."""
    command = [sys.executable, "-m", "django", *arguments, "--settings=settings", "--verbosity=0"]
    environment = {**os.environ, "DATABASE": str(database)}
    await asyncio.to_thread(subprocess.run, command, cwd=database.parent, env=environment, check=True)


async def main(folder: Path) -> None:
    (folder / "settings.py").write_text(SETTINGS)
    desk_db, lap_db = folder / "desk.sqlite3", folder / "lap.sqlite3"
    await asyncio.gather(django(desk_db, "migrate"), django(lap_db, "migrate"))

    async with Node.open(folder / "desk", name="desk", listen="127.0.0.1", mdns_enabled=False) as desk:
        await desk.adopt_file(desk_db, whole=False)
        invite = (await desk.invite()).invite
        async with Node.open(folder / "lap", name="lap", invite=invite, listen="127.0.0.1", mdns_enabled=False) as lap:
            # `migrate` created the permissions in both files. Merging matches them by their unique names.
            await lap.adopt_file(lap_db, whole=False, existing="merge")
            await lap.wait_synced()

            await lap.set_online(False)
            await django(desk_db, "shell", "-c", ADD_USER.format(name="ann", permission="delete_user"))
            await django(lap_db, "shell", "-c", ADD_USER.format(name="bob", permission="view_group"))
            await lap.set_online(True)
            for node in (desk, lap, desk):  # each call also brings that node's own file up to date
                await node.wait_synced()

    for database in (desk_db, lap_db):
        await django(database, "shell", "-c", LIST_USERS)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as name:
        asyncio.run(main(Path(name)))
