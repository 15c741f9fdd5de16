"""What a program declares about its own file in `node.database`, and what it is told about the file's tables.

Declarations are not published, unlike a profile, so another device's release cannot override them.
"""
