"""The merge rules of SSP/1 §13 as pure functions over row state."""
