"""Interrupt a node at every step of reading and replacing whole files, with an application in another process."""
