"""Stage 2: decide captured changes against the store, and sign them as events."""
