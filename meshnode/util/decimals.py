"""Decimal contexts that owe nothing to the program's current or default one."""

from decimal import MAX_EMAX, MAX_PREC, MIN_EMIN, ROUND_HALF_UP, Context, InvalidOperation
from typing import Final


def context(digits: int) -> Context:
    """Return a context with this precision. Any field that is left out would be copied from `DefaultContext`."""
    return Context(digits, ROUND_HALF_UP, MIN_EMIN, MAX_EMAX, capitals=1, clamp=0, flags=[], traps=[InvalidOperation])


EXACT: Final = context(MAX_PREC)
