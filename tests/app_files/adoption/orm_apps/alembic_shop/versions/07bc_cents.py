"""Add a column with a default, rename a column, and convert prices to cents."""

from alembic import op
from sqlalchemy import Column, Integer

revision = "07bc"
down_revision = "f3a1"


def upgrade():
    with op.batch_alter_table("shop_product") as batch:
        batch.add_column(Column("stock", Integer, nullable=False, server_default="1"))
        batch.alter_column("name", new_column_name="title")
    op.execute("UPDATE shop_product SET price = price * 100")
