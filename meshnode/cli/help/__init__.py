"""Help text, examples and manual pages."""
