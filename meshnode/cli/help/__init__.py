"""Help formatting and manual pages."""
