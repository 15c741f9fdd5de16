"""The texts in the package's source code."""

import ast


def strings(node, *, docstrings=True):
    """Yield each string below a syntax node, with {} for its variable parts, and the command of each `Remedy`."""
    if isinstance(node, ast.JoinedStr):
        yield "".join(part.value if isinstance(part, ast.Constant) else "{}" for part in node.values)
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.value
    elif docstrings or not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
        children = list(ast.iter_child_nodes(node))
        if isinstance(node, ast.Call) and getattr(node.func, "id", "") == "Remedy":
            yield from (f"`meshnode {command}`" for command in strings(node.args[0]))
            children.remove(node.args[0])
        for child in children:
            yield from strings(child, docstrings=docstrings)
