"""Tables in the node's own store: their definitions, and the typed interface to their rows."""
