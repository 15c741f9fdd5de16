"""The differences between this device's tables and the other members'. `report` lists what `comparison` finds."""
