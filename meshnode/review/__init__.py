"""Looking at synced rows and correcting them: conflicts, history, differing tables, import and export."""
