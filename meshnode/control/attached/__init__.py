"""Applications that share this device's running node (`app`), and keep their own database current (`follower`)."""
