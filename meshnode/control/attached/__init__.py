"""Applications that share this device's running node and keep their own database."""

from meshnode.util.moved_modules import install_aliases

install_aliases()
