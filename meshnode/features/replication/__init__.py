"""Running sync sessions over peer connections and reporting their state."""
