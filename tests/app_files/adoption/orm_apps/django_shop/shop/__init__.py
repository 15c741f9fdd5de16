"""A Django app with three versions."""
