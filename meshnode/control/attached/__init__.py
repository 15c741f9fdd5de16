"""Applications that share this device's running node (`app`), and keep their own database current (`follower`)."""

from meshnode.util.moved_modules import install_aliases

install_aliases()
