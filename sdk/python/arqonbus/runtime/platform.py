"""What Windows lacks. For macOS, see `process_tree.py`."""

import sys

from ..errors import Invalid


def require_unix(what: str) -> None:
    if sys.platform == "win32":
        raise Invalid(f"{what} does not run on Windows; run it in WSL (https://aka.ms/wsl)", "INVALID")
