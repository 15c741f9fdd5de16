"""The store's side of capture and checkout. Everything here runs in a transaction on the writer thread."""
