"""A Django app with foreign keys and a many-to-many relation."""
