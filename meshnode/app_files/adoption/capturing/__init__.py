"""Stage 1: record in the base what the application has changed in its file."""
