"""Shell completion: the answer to a Tab, and the names that it reads from the node's database."""
