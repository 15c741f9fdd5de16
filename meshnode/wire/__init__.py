"""Pure encoding and validation of the frames that peers exchange."""
