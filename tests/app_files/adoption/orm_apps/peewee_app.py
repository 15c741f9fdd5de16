"""The library catalogue, written with peewee. SQLite itself deletes an author's books, by ON DELETE CASCADE."""

import os

from peewee import CharField, ForeignKeyField, IntegerField, ManyToManyField, Model, SqliteDatabase

database = SqliteDatabase(os.environ["DATABASE"], pragmas={"foreign_keys": 1})


class Base(Model):
    class Meta:
        database = database


class Author(Base):
    name = CharField()


class Tag(Base):
    name = CharField(unique=True)


class Book(Base):
    title = CharField()
    copies = IntegerField(default=1)
    author = ForeignKeyField(Author, backref="books", on_delete="CASCADE")
    tags = ManyToManyField(Tag, on_delete="CASCADE")


MODELS = [Author, Tag, Book, Book.tags.get_through_model()]


def create_schema():
    database.create_tables(MODELS)


def inspect_schema():
    readers = (database.get_columns, database.get_primary_keys, database.get_foreign_keys, database.get_indexes)
    return [repr(read(model._meta.table_name)) for model in MODELS for read in readers]


@database.atomic()
def add_author(name, books):
    author = Author.create(name=name)
    for title, tags in books.items():
        _add_book(author, title, tags)


@database.atomic()
def add_book(author, title, tags):
    _add_book(Author.get(name=author), title, tags)


def _add_book(author, title, tags):
    Book.create(author=author, title=title).tags.add([Tag.get_or_create(name=tag)[0] for tag in tags])


def set_copies(author, title, copies):
    book = Book.get(author=Author.get(name=author), title=title)
    book.copies = copies
    book.save()


def delete_author(name):
    Author.get(name=name).delete_instance()


def catalogue():
    return [[author.id, author.name, sorted(map(_describe, author.books))] for author in Author.select()]


def _describe(book):
    return [book.id, book.title, book.copies, sorted(tag.name for tag in book.tags)]


def tags():
    return sorted(tag.name for tag in Tag.select())
