"""Commands that show the state of the mesh."""
