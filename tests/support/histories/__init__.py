"""Run a real application's migrations on several devices, and compare their files with one that never synced."""
