"""The local control API: the running node's HTTP server and its client."""
