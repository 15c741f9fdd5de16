"""Signing the plain SQL writes that are captured from adopted tables."""
