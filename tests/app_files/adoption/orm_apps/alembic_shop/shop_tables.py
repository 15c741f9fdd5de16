"""The tables of the shop at version 3, which autogenerate compares with the file."""

from sqlalchemy import Column, ForeignKey, Integer, MetaData, String, Table, UniqueConstraint

metadata = MetaData()

Table(
    "shop_supplier",
    metadata,
    Column("id", Integer, primary_key=True),
    Column("name", String(100), nullable=False),
)
Table(
    "shop_product",
    metadata,
    Column("id", Integer, primary_key=True),
    Column("sku", String(20), nullable=False),
    Column("title", String(100), nullable=False),
    Column("price", Integer, nullable=False),
    Column("stock", Integer, nullable=False, server_default="1"),
    Column("maker_id", ForeignKey("shop_supplier.id"), nullable=False),
    UniqueConstraint("sku", name="unique_sku"),
)
Table(
    "shop_review",
    metadata,
    Column("id", Integer, primary_key=True),
    Column("text", String(100), nullable=False),
    Column("product_id", ForeignKey("shop_product.id"), nullable=False),
)
