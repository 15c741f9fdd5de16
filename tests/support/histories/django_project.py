"""A Django project whose database can be any device's file. Django allows one project in a process."""

from contextlib import contextmanager

import django
from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from django.core.management.sql import emit_post_migrate_signal
from django.db import connection, transaction
from django.db.migrations.executor import MigrationExecutor

from support.histories.rollout import Application

LATEST = None


class DjangoProject(Application):
    """A release is `LATEST`, or has the number of each app's last migration."""

    per_device = ("django_migrations",)

    def __init__(self, **options):
        settings.configure(
            DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3"}}, SECRET_KEY="test", **options
        )
        django.setup()
        self._apps = {}  # the models of each earlier release

    def migrate(self, file, release):
        with _connected(file):
            if self.releases[release] is LATEST:
                call_command("migrate", verbosity=0)
                return
            # These are the steps of the command, which accepts a target for only one app.
            executor = MigrationExecutor(connection)
            find = executor.loader.get_migration_by_prefix
            state = executor.migrate([(app, find(app, last).name) for app, last in self.releases[release].items()])
            state.clear_delayed_apps_cache()
            emit_post_migrate_signal(verbosity=0, interactive=False, db="default", apps=state.apps, plan=[])
            self._apps[release] = state.apps

    def edit(self, file, release, user, number):
        with _connected(file), transaction.atomic():
            self.edit_models(self._apps.get(release, apps).get_model, release, user, number)

    def edit_models(self, model, release, user, number):
        """Do the work of `edit`. `model` returns the release's model for a name such as "auth.User"."""
        raise NotImplementedError


@contextmanager
def _connected(file):
    options = {"factory": file.connection_class, "transaction_mode": "IMMEDIATE"}
    connection.settings_dict.update(NAME=file.path, OPTIONS=options)
    apps.get_model("contenttypes.ContentType").objects.clear_cache()  # it has another file's ids
    try:
        yield
    finally:
        connection.close()
