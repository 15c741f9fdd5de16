"""Application profiles: reading, choosing, sharing and drafting them (docs/reference/profiles.md).

`catalog` reads one, `mistakes` and `fit` check it, and `selection` puts it into effect. `draft` proposes a new one.
`applications` knows the names of applications, and where they keep their databases.
"""
