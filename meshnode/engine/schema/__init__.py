"""Table registration and schema change handling."""
