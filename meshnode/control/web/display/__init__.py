"""Pure functions that prepare values for the dashboard templates."""
