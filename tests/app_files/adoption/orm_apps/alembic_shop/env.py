"""Run Alembic on the file in DATABASE. With UNFILTERED set, autogenerate also sees meshnode's tables."""

import os

from alembic import context
from shop_tables import metadata
from sqlalchemy import NullPool, create_engine

with create_engine(f"sqlite:///{os.environ['DATABASE']}", poolclass=NullPool).connect() as connection:
    documented_filter = {
        "include_name": lambda name, type_, parents: not (type_ == "table" and name.startswith("meshnode_")),
    }
    context.configure(
        connection=connection,
        target_metadata=metadata,
        render_as_batch=True,
        compare_server_default=True,
        **({} if "UNFILTERED" in os.environ else documented_filter),
    )
    with context.begin_transaction():
        context.run_migrations()
