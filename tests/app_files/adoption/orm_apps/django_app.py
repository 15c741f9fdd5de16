"""A library catalogue with user accounts, written with Django and its default SQLite settings."""

import io
import os

import django
from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from django.db import transaction

settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": os.environ["DATABASE"]}},
    INSTALLED_APPS=os.environ.get("APPS", "django.contrib.contenttypes django.contrib.auth library").split(),
    DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
)
django.setup()
Author, Book, Tag = (apps.get_model("library", name) for name in ("Author", "Book", "Tag"))
Permission, User = (apps.get_model("auth", name) for name in ("Permission", "User"))


def manage(*arguments):
    output = io.StringIO()
    call_command(*arguments, stdout=output)
    return output.getvalue()


def create_schema():
    manage("migrate")


def inspect_schema():
    return manage("inspectdb", *sorted(model._meta.db_table for model in apps.get_models(include_auto_created=True)))


@transaction.atomic
def add_author(name, books):
    author = Author.objects.create(name=name)
    for title, tags in books.items():
        _add_book(author, title, tags)


@transaction.atomic
def add_book(author, title, tags):
    _add_book(Author.objects.get(name=author), title, tags)


def _add_book(author, title, tags):
    author.books.create(title=title).tags.set([Tag.objects.get_or_create(name=tag)[0] for tag in tags])


def set_copies(author, title, copies):
    Book.objects.update_or_create(author=Author.objects.get(name=author), title=title, defaults={"copies": copies})


def count_copies(author, title, last):
    for copies in range(1, last + 1):
        set_copies(author, title, copies)


def delete_author(name):
    Author.objects.get(name=name).delete()


def catalogue():
    return [[author.pk, author.name, sorted(map(_describe, author.books.all()))] for author in Author.objects.all()]


def _describe(book):
    return [book.pk, book.title, book.copies, sorted(tag.name for tag in book.tags.all())]


def tags():
    return sorted(tag.name for tag in Tag.objects.all())


@transaction.atomic
def add_user(name, email, permission, group=None):
    """Create a user who has a permission, directly or through a new group."""
    user, granted = User.objects.create_user(name, email), Permission.objects.get(codename=permission)
    if group is None:
        user.user_permissions.add(granted)
    else:
        user.groups.create(name=group).permissions.add(granted)


def users():
    return {user.email: [user.username, *sorted(user.get_all_permissions())] for user in User.objects.all()}


def permissions():
    return {".".join(each.natural_key()): each.pk for each in Permission.objects.all()}
