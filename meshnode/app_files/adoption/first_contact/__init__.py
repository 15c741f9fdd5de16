"""Stage 1 for a table without a base: match its rows with the store's, or give them up."""
