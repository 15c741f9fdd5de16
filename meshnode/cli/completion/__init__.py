"""Shell completion scripts, and the candidates that they read from the node's database."""
