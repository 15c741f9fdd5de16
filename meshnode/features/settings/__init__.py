"""Reading, changing and reloading the configuration."""
