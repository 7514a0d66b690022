"""Opts a process into the behaviour of release 0.3.0, where that conflicts with today's. Tasks are not affected."""

import os

from .errors import Invalid

VARIABLE = "ARQONBUS_COMPAT"


def _is_enabled() -> bool:
    value = os.environ.get(VARIABLE, "").strip()
    if value not in ("", "0.3", "0.3.0"):
        raise Invalid(f"{VARIABLE} is {value!r}; set it to 0.3, or unset it", "INVALID", field=VARIABLE)
    return bool(value)


IS_0_3 = _is_enabled()
