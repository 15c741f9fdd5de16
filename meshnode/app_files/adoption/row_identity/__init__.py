"""Tell which rows are one row although their keys differ, and which are two although they share a key."""
