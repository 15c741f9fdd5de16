"""The data of a household ledger, on SQLModel. `ledger_qt.py` is its window. It needs `pip install sqlmodel`.

A *transfer* moves money between two accounts. It has a *leg* in each, and the two add up to zero. Every change is one
transaction, so other devices see all of it or none, one undo reverts it, and one choice settles its conflicts.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import date
from uuid import uuid4

from sqlalchemy import event
from sqlmodel import Field, Relationship, Session, SQLModel, create_engine, select

from meshnode import BlockingNode

VERSION = 2  # version 1 had no `Transfer.cleared`


class Account(SQLModel, table=True):
    id: int | None = Field(default=None, primary_key=True)  # sync may renumber it, so the window holds the name
    name: str = Field(unique=True)  # two devices that each add "Bank" end up with one


class Transfer(SQLModel, table=True):
    id: str = Field(default_factory=lambda: str(uuid4()), primary_key=True)  # never renumbered
    day: date
    memo: str
    cleared: bool = Field(default=False, sa_column_kwargs={"server_default": "0"})

    legs: list[Leg] = Relationship(cascade_delete=True, passive_deletes=True)


class Leg(SQLModel, table=True):
    id: int | None = Field(default=None, primary_key=True)
    # The relationships fill these in.
    transfer_id: str = Field(default=None, foreign_key="transfer.id", ondelete="CASCADE", index=True)
    account_id: int = Field(default=None, foreign_key="account.id", index=True)
    cents: int

    account: Account = Relationship()


@dataclass(frozen=True)
class Balance:
    """A row of `BALANCES`."""

    name: str
    cents: int


BALANCES = """
    SELECT name, coalesce(sum(cents), 0) AS cents
    FROM account LEFT JOIN leg ON account_id = account.id
    GROUP BY account.id ORDER BY name
"""


@dataclass(frozen=True)
class Line:
    """A row of `LINES`: a transfer with both its legs."""

    id: str
    day: date
    memo: str
    source: str
    target: str
    cents: int
    cleared: bool


LINES = """
    SELECT transfer.id, day, memo, source.name AS source, target.name AS target, debit.cents, cleared
    FROM transfer
    JOIN leg AS credit ON credit.transfer_id = transfer.id AND credit.cents < 0
    JOIN leg AS debit ON debit.transfer_id = transfer.id AND debit.cents > 0
    JOIN account AS source ON source.id = credit.account_id
    JOIN account AS target ON target.id = debit.account_id
    ORDER BY day DESC, memo, transfer.id
"""


class LedgerError(Exception):
    """A change was refused. The message is for the user."""


class Ledger:
    """The database. A write can wait for the node's lock, so a GUI makes it on a worker thread."""

    def __init__(self, node: BlockingNode) -> None:
        self.db = node.database(node.home.path / "ledger.db")
        # Without `poolclass`, all the sessions of a thread would share one connection.
        self._engine = create_engine(f"sqlite:///{self.db.path}", creator=self.db.connect)
        # Take the write lock first, so that no other device's change arrives between a read and a write.
        event.listen(self._engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN IMMEDIATE"))
        self._migrate()

    def close(self) -> None:
        self._engine.dispose()

    def add_account(self, name: str) -> None:
        if not name:
            raise LedgerError("Enter a name for the account.")
        with self._transaction() as session:
            if session.exec(select(Account).where(Account.name == name)).first():
                raise LedgerError(f"There is already an account called {name}.")
            session.add(Account(name=name))

    def add_transfer(self, day: date, memo: str, source: str, target: str, cents: int) -> None:
        if source == target:
            raise LedgerError("Choose two different accounts.")
        _check_amount(cents)
        with self._transaction() as session:
            credit = Leg(account=_account(session, source), cents=-cents)
            debit = Leg(account=_account(session, target), cents=cents)
            session.add(Transfer(day=day, memo=memo, legs=[credit, debit]))

    def set_amount(self, transfer: str, cents: int) -> None:
        _check_amount(cents)
        with self._transaction() as session:
            for leg in _transfer(session, transfer).legs:
                leg.cents = cents if leg.cents > 0 else -cents

    def set_cleared(self, transfer: str, cleared: bool) -> None:
        with self._transaction() as session:
            _transfer(session, transfer).cleared = cleared

    def delete_transfer(self, transfer: str) -> None:
        with self._transaction() as session:
            session.delete(_transfer(session, transfer))  # SQLite deletes the legs

    @contextmanager
    def _transaction(self) -> Iterator[Session]:
        with Session(self._engine) as session, session.begin():
            yield session

    def _migrate(self) -> None:
        """Upgrade the file. Changes from a device with a newer version wait until this one has been upgraded too."""
        # A transfer of version 1 simply is not cleared, so its changes need not wait.
        with self.db.migration(VERSION, accepts=1), self._engine.begin() as connection:
            version = connection.exec_driver_sql("PRAGMA user_version").scalar_one()
            if version > VERSION:
                raise LedgerError("This ledger needs a newer version of the program.")
            if version == 0:
                SQLModel.metadata.create_all(connection)
            elif version == 1:
                connection.exec_driver_sql("ALTER TABLE transfer ADD COLUMN cleared BOOLEAN DEFAULT '0' NOT NULL")
            if version < VERSION:
                connection.exec_driver_sql(f"PRAGMA user_version = {VERSION}")


def _check_amount(cents: int) -> None:
    if cents <= 0:
        raise LedgerError("Enter an amount above zero.")


def _account(session: Session, name: str) -> Account:
    if account := session.exec(select(Account).where(Account.name == name)).first():
        return account
    raise LedgerError(f"There is no account called {name}.")


def _transfer(session: Session, key: str) -> Transfer:
    if transfer := session.get(Transfer, key):
        return transfer
    raise LedgerError("This transfer has been deleted.")
