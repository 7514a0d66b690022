"""The statements that have built a module's object. They show what a library's template, query or client was made of."""

from __future__ import annotations

import ast
import linecache
from collections import defaultdict
from collections.abc import Iterator
from functools import lru_cache
from typing import Any

FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)


def definition_of(name: str, namespace: dict[str, Any]) -> tuple[str, list[Any]]:
    """Those of the global `name`, and the other globals that they use. Empty if the module has no source."""
    source = "".join(linecache.getlines(namespace.get("__file__") or "", namespace))
    statements = _by_name(source).get(name, [])
    used = {node.id for statement in statements for node in ast.walk(statement) if isinstance(node, ast.Name)}
    others = sorted(used.intersection(namespace) - {name, "__file__", "__name__"})
    return ";".join(map(ast.dump, statements)), [namespace[other] for other in others]


@lru_cache(maxsize=256)
def _by_name(source: str) -> dict[str, list[ast.AST]]:
    statements: dict[str, list[ast.AST]] = defaultdict(list)
    try:
        tree = ast.parse(source)
    except SyntaxError:
        # The file was edited after its import.
        return {}
    for statement in _simple_statements(tree):
        if isinstance(statement, ast.ClassDef):
            statements[statement.name] += [it for it in statement.body if not isinstance(it, FUNCTIONS)]
        else:
            for name in set(_changed_names(statement)):
                statements[name].append(statement)
    return dict(statements)


def _simple_statements(parent: ast.AST) -> Iterator[ast.AST]:
    """Including those in blocks, but not those in functions or classes."""
    for node in ast.iter_child_nodes(parent):
        if isinstance(node, (ast.Assign, ast.AnnAssign, ast.AugAssign, ast.Expr, ast.ClassDef)):
            yield node
        elif not isinstance(node, (ast.expr, *FUNCTIONS)):
            yield from _simple_statements(node)


def _changed_names(statement: ast.AST) -> Iterator[str]:
    """`a` for each of `a = 1`, `a.b[0] = 1` and `a.b.update(c)`."""
    targets = [it for it in ast.walk(statement) if isinstance(getattr(it, "ctx", None), ast.Store)]
    for node in [*targets, *([statement.value] if isinstance(statement, ast.Expr) else [])]:
        while isinstance(node, (ast.Attribute, ast.Subscript, ast.Call)):
            node = node.func if isinstance(node, ast.Call) else node.value
        if isinstance(node, ast.Name):
            yield node.id
