"""Describe socket errors to users."""

import errno
import os
import sys
from typing import Final

_LOCAL_NETWORK: Final = (
    "macOS may be denying this program access to the local network: allow it in System Settings > Privacy & Security > "
    "Local Network"
)


def is_local_network_denial(error: OSError) -> bool:
    """Return whether an error is the one with which macOS enforces Local Network privacy. It has other causes too."""
    return sys.platform == "darwin" and error.errno == errno.EHOSTUNREACH


def describe_socket_error(error: OSError) -> str:
    """Return the system's description, with advice if the user can remove the cause."""
    text = error.strerror or (os.strerror(error.errno) if error.errno else str(error))
    return f"{text}; {_LOCAL_NETWORK}" if is_local_network_denial(error) else text
