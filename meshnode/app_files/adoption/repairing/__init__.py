"""The events with which a checkout brings back a row that it would hide. `repairs` lists the cases."""
