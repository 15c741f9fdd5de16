"""Publishing the definitions of this device's tables, and creating the tables that other members define."""
