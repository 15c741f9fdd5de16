"""Event validation, commit, and materialization into table rows."""
