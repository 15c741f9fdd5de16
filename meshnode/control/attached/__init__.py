"""Applications that share this device's running node and keep their own database."""
