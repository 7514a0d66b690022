"""The layers of the package import in one direction. ARCHITECTURE.md describes them."""

import ast
from collections.abc import Iterator
from importlib.util import resolve_name
from pathlib import Path

import pytest

PACKAGE = Path(__file__).parents[1] / "arqonbus"
LAYERS = [
    "errors",
    "_core",
    "values",
    "runtime",
    "capacity",
    "hardware",
    "client",
    "sweeps",
    "worker",
    "admin",
    "circuits",
    "replays",
    "bus",
    "monitoring",
    "tasks",
    "local",
    "daemon",
    "testing",
    "__init__",
    "__main__",
]
"""From the bottom. Every subpackage and top-level module must be listed."""
UPWARD_TYPES = {
    ("errors", "_core"),
    ("errors", "values"),
    ("runtime", "worker"),
    ("sweeps", "worker"),
    ("worker", "bus"),
    ("circuits", "bus"),
    ("replays", "bus"),
}
"""The pairs of layers in which the lower one may name a type of the higher one, under `if TYPE_CHECKING`."""


def imports(node: ast.AST, package: str, is_typing: bool = False) -> Iterator[tuple[str, bool]]:
    """The full name of everything imported under `node`, and whether only a type checker imports it."""
    match node:
        case ast.Import(names=names):
            yield from ((alias.name, is_typing) for alias in names)
        case ast.ImportFrom(module=module, names=names, level=level):
            origin = resolve_name("." * level + (module or ""), package)
            yield from ((f"{origin}.{alias.name}", is_typing) for alias in names)
        case ast.If(test=ast.Name(id="TYPE_CHECKING"), body=body, orelse=otherwise):
            for child in body + otherwise:
                yield from imports(child, package, is_typing or child in body)
        case _:
            for part in ast.iter_child_nodes(node):
                yield from imports(part, package, is_typing)


def upward_imports(path: Path, source: str) -> list[str]:
    """What the module at `path`, relative to the package, imports from the layers above its own."""
    own = path.with_suffix("").parts[0]
    assert own in LAYERS, f"{path} belongs to no layer"
    found = []
    for name, is_typing in imports(ast.parse(source), ".".join(("arqonbus", *path.parent.parts))):
        root, *rest = name.split(".")
        layer = rest[0] if rest and rest[0] in LAYERS else "__init__"
        is_upward = root == "arqonbus" and LAYERS.index(layer) > LAYERS.index(own)
        if is_upward and not (is_typing and (own, layer) in UPWARD_TYPES):
            found.append(name)
    return found


def test_no_module_imports_from_a_higher_layer() -> None:
    found = {path: upward_imports(path.relative_to(PACKAGE), path.read_text()) for path in PACKAGE.rglob("*.py")}
    assert found
    assert {path: names for path, names in found.items() if names} == {}


@pytest.mark.parametrize(
    "source",
    [
        "from ..worker.job import Retry",
        "from .. import worker",
        "from .. import BusClient",
        "import arqonbus.tasks.app",
        "def lazy():\n    from ..worker import job",
        "if TYPE_CHECKING:\n    from ..tasks.app import App",
        "if TYPE_CHECKING:\n    pass\nelse:\n    from ..worker import job",
    ],
)
def test_an_upward_import_is_detected(source: str) -> None:
    assert len(upward_imports(Path("runtime/planted.py"), source)) == 1
