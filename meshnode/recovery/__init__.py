"""Finding and repairing damage, and moving or restoring a device's data and identity."""
