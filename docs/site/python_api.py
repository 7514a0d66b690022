"""Writes the API reference of the installed Python SDK into the directory in the first argument."""

import importlib
import sys
import warnings
from pathlib import Path

import pdoc
from pdoc.doc import Class, Module

MODULES = ["arqonbus", *(f"arqonbus.{name}" for name in ("circuits", "daemon", "replays", "testing"))]

# pdoc does not know which base class a TypedDict's key comes from. It lists the key all the same.
warnings.filterwarnings("ignore", "Cannot determine where")

# pdoc misses exports that are imported on first use.
package = importlib.import_module("arqonbus")
vars(package).update({name: getattr(package, name) for name in package.__all__})

# The types and docstrings of the compiled classes are in their stub, which pdoc does not read for a re-export.
stub = {"__name__": "arqonbus", "__package__": "arqonbus"}
# Without its decorator, the last overload defines a method.
source = Path(package.__path__[0], "_core.pyi").read_text().replace("@overload", "")
exec(f"from __future__ import annotations\n{source}", stub)  # noqa: S102
for name in package.__all__:
    if getattr(package, name).__module__ == "arqonbus._core":
        setattr(package, name, stub[name])

Module.from_name("arqonbus").submodules = [Module.from_name(name) for name in MODULES[1:]]

# pdoc omits what a class inherits from a base that is not exported. It caches modules, so it renders these objects.
for name in MODULES:
    for item in Module.from_name(name).members.values():
        if isinstance(item, Class):
            item.own_members = [each for each in item.members.values() if each.taken_from[0].startswith("arqonbus")]
            item.inherited_members = {}

pdoc.render.configure(show_source=False)
pdoc.pdoc(*MODULES, output_directory=Path(sys.argv[1]))
