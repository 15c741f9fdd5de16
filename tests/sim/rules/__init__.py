"""A simulator for merge rules: whole nodes edit a few notes, on the devices and virtual time of `sim.apps`."""
