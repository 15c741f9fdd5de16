"""Help formatting and manual pages.

`command_tree` reads the parsers, `reference` adds what they lack, and `formatter` and `manpages` print both.
"""
