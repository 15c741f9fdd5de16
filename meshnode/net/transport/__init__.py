"""The transport interface, and the admission and link management that all transports share.

`authentication` turns a connection of `interface` into a `link`, which `link_registry` keeps as `topology` says.
"""
