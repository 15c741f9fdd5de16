"""The command line. `registry.py` lists the commands, whose modules are imported only when they run."""
