"""Runs the node as a service under systemd, launchd or the Windows Task Scheduler.

A `manager` is one platform's files and commands, which `installer` applies. `supervisor` restarts a crashed node.
`menu` renders the entry in the desktop's menu, which runs `launcher`.
"""
