"""The event log and the bookkeeping that is stored with it."""
