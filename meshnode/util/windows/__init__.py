"""Windows system calls that the standard library lacks. The modules can be imported anywhere, but run only there."""
