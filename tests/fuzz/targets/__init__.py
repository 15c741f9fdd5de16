"""One module per parser; the `fuzz` package describes the interface."""
