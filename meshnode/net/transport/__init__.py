"""The transport interface, and the admission and link management that all transports share."""
