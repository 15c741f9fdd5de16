"""Stage 3: decide which of the store's rows the file shows, and plan the edits that put them there."""
