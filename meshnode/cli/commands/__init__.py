"""One module per command, grouped as in `meshnode --help`."""
