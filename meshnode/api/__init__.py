"""The operations of a node and their result types. Imports no storage or network code."""
