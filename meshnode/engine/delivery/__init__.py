"""The transactions that send events to peers and receive events from them."""
