"""Run a management command of the shop project, with the path of its file in DATABASE."""

import os

from django.conf import settings
from django.core.management import execute_from_command_line

if __name__ == "__main__":
    settings.configure(
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": os.environ["DATABASE"]}},
        INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "shop"],
        DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
    )
    execute_from_command_line()
