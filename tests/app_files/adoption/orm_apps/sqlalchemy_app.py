"""The library catalogue, written with SQLAlchemy. By default it leaves foreign keys unenforced and reuses ids."""

import os

from sqlalchemy import Column, ForeignKey, Table, create_engine, inspect, select
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, relationship, sessionmaker

engine = create_engine(f"sqlite:///{os.environ['DATABASE']}")
begin = sessionmaker(engine).begin


class Base(DeclarativeBase):
    pass


book_tags = Table(
    "book_tags",
    Base.metadata,
    Column("book_id", ForeignKey("book.id"), primary_key=True),
    Column("tag_id", ForeignKey("tag.id"), primary_key=True),
)


class Tag(Base):
    __tablename__ = "tag"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str] = mapped_column(unique=True)


class Book(Base):
    __tablename__ = "book"
    id: Mapped[int] = mapped_column(primary_key=True)
    title: Mapped[str]
    copies: Mapped[int] = mapped_column(default=1)
    author_id: Mapped[int] = mapped_column(ForeignKey("author.id"))
    tags: Mapped[list[Tag]] = relationship(secondary=book_tags)


class Author(Base):
    __tablename__ = "author"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]
    books: Mapped[list[Book]] = relationship(cascade="all, delete-orphan")


def create_schema():
    Base.metadata.create_all(engine)


def inspect_schema():
    found = inspect(engine)
    readers = (found.get_columns, found.get_pk_constraint, found.get_foreign_keys, found.get_unique_constraints)
    return [repr(read(table)) for table in Base.metadata.tables for read in readers]


def add_author(name, books):
    with begin() as session:
        session.add(author := Author(name=name))
        for title, tags in books.items():
            _add_book(session, author, title, tags)


def add_book(author, title, tags):
    with begin() as session:
        _add_book(session, _find(session, Author, name=author), title, tags)


def _add_book(session, author, title, tags):
    book = Book(title=title, tags=[_find(session, Tag, name=tag) or Tag(name=tag) for tag in tags])
    author.books.append(book)


def _find(session, model, **values):
    return session.scalars(select(model).filter_by(**values)).one_or_none()


def set_copies(author, title, copies):
    with begin() as session:
        _find(session, Book, author_id=_find(session, Author, name=author).id, title=title).copies = copies


def delete_author(name):
    with begin() as session:
        session.delete(_find(session, Author, name=name))


def catalogue():
    with begin() as session:
        return [
            [author.id, author.name, sorted(map(_describe, author.books))] for author in session.scalars(select(Author))
        ]


def _describe(book):
    return [book.id, book.title, book.copies, sorted(tag.name for tag in book.tags)]


def tags():
    with begin() as session:
        return sorted(session.scalars(select(Tag.name)))
