"""Create vendors and their products."""

from alembic import op
from sqlalchemy import Column, ForeignKey, Integer, String

revision = "f3a1"
down_revision = None


def upgrade():
    op.create_table("shop_vendor", Column("id", Integer, primary_key=True), Column("name", String(100), nullable=False))
    op.create_table(
        "shop_product",
        Column("id", Integer, primary_key=True),
        Column("sku", String(20), nullable=False),
        Column("name", String(100), nullable=False),
        Column("price", Integer, nullable=False),
        Column("note", String(100)),
        Column("maker_id", Integer, ForeignKey("shop_vendor.id"), nullable=False),
    )
