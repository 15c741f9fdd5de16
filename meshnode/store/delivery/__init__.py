"""Stored delivery state of each peer: cursors, staged frames and the resend queue."""
