"""The `Node` and `BlockingNode` classes that applications embed."""

from meshnode.util.moved_modules import install_aliases

install_aliases()
