"""The operations of a node and their result types. Imports no storage or network code.

`interface` declares each *operation* with the decorator of `operation`, and returns a *view* from `views/`. `states`
words the state of sync. The other modules convert values and times to and from text.
"""
