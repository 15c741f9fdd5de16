"""SQLModel classes as row types."""

import pytest
from sqlmodel import Field, Relationship, Session, SQLModel, create_engine

from meshnode.errors import RowError
from meshnode.testing import BlockingLocalMesh

pytestmark = pytest.mark.slow


class PlainWallet(SQLModel):
    id: str = Field(primary_key=True)
    name: str = Field(alias="displayName", index=True)
    cents: int = Field(default=0, ge=0)


class Wallet(PlainWallet, table=True):
    coins: list[Coin] = Relationship()


class Coin(SQLModel, table=True):
    id: str = Field(primary_key=True)
    wallet_id: str = Field(foreign_key="wallet.id")


@pytest.fixture
def node():
    with BlockingLocalMesh("desk") as (desk,):
        yield desk


@pytest.mark.parametrize("model", [PlainWallet, Wallet])
def test_rows_are_written_read_edited_and_validated(node, model):
    wallets = node.table("wallets", model).create(key="id")
    wallets.upsert(model(id="a", displayName="Cash"))
    with wallets.edit("a") as wallet:
        wallet.cents = 5
    expected = {"id": "a", "name": "Cash", "cents": 5}
    found = [wallets.get("a"), *wallets.rows(), *node.query("SELECT * FROM wallets", row=model)]
    assert [(type(each), each.model_dump()) for each in found] == [(model, expected)] * 3
    with pytest.raises(RowError, match="cents"):
        wallets.patch("a", cents=-1)
    node.put("wallets", {"id": "a"}, {"cents": -1})
    with pytest.raises(RowError, match="cents"):
        wallets.get("a")


def test_a_row_of_a_table_model_can_join_a_session(node):
    wallets = node.table("wallets", Wallet).create(key="id")
    wallets.upsert(Wallet(id="a", displayName="Cash"))
    engine = create_engine("sqlite://")
    Wallet.__table__.create(engine)
    with Session(engine) as session, wallets.edit("a") as wallet:
        session.add(wallet)
        session.commit()  # expires the attributes, which the save then loads again
        wallet.cents = 7
    engine.dispose()
    assert wallets.get("a").cents == 7
