"""Rename a table, add a table and a unique constraint, and remove a column."""

from alembic import op
from sqlalchemy import Column, ForeignKey, Integer, String

revision = "9d42"
down_revision = "07bc"


def upgrade():
    op.rename_table("shop_vendor", "shop_supplier")
    op.create_table(
        "shop_review",
        Column("id", Integer, primary_key=True),
        Column("text", String(100), nullable=False),
        Column("product_id", Integer, ForeignKey("shop_product.id"), nullable=False),
    )
    with op.batch_alter_table("shop_product") as batch:
        batch.create_unique_constraint("unique_sku", ["sku"])
        batch.drop_column("note")
