"""Detecting, recording and resolving concurrent writes."""
