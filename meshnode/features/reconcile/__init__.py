"""Range-based set reconciliation with another member (profile §15)."""
