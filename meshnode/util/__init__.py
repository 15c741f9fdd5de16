"""Helpers that know nothing about the mesh: tasks, threads, files and structured logging."""
