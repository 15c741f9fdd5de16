"""Reading, changing and reloading the configuration.

`service` edits the file, `reload` applies it to a running node, and `effective_config` compares the two. A *live*
setting can change while the node runs. The others need a restart.
"""
