"""Finding the differences between the tables of this device and those of the other members."""
