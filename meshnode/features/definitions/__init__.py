"""Table definitions: `service` publishes this device's, and has `follow` create the tables that members define."""
