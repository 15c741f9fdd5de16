"""Commands for help and shell completion."""
