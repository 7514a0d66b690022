"""Arrays as payloads: the elements in C order, and headers that say how to read them."""

from __future__ import annotations

import ast
import importlib
import io
import math
import re
import sys
from collections.abc import Mapping
from typing import Any

from ..errors import Invalid

DTYPE_HEADER = "arqonbus-dtype"
"""The typestr of numpy's array interface, such as `<f4`."""
SHAPE_HEADER = "arqonbus-shape"
"""Comma-separated; empty for a 0-d array."""
FIELDS_HEADER = "arqonbus-fields"
"""For a structured array only: its `descr`, written as in a .npy file."""
HEADERS = (DTYPE_HEADER, SHAPE_HEADER, FIELDS_HEADER)

KINDS = {
    "?": "b",
    **dict.fromkeys("bhilqn", "i"),
    **dict.fromkeys("BHILQN", "u"),
    **dict.fromkeys("efdg", "f"),
    **dict.fromkeys(("Zf", "Zd", "Zg"), "c"),
}
"""numpy's kind for each numeric format of the `struct` module."""
BYTE_ORDERS = {"<": "<", ">": ">", "!": ">"}
NATIVE_ORDER = "<" if sys.byteorder == "little" else ">"
TYPESTR = re.compile(r"[<>|]([biufcSUV])([0-9]{1,9})")
SHAPE = re.compile(r"([0-9]{1,18}(,[0-9]{1,18}){0,63})?")


def class_of(module: str, name: str) -> Any:
    """A class for `isinstance`, without importing its library. Until that is imported, nothing is an instance."""
    return getattr(sys.modules.get(module), name, ())


def is_array(value: object) -> bool:
    return isinstance(value, (class_of("numpy", "ndarray"), class_of("torch", "Tensor")))


def is_raw(value: object) -> bool:
    """Whether the value is an array that a result carries as its bytes."""
    return is_array(value) and from_tensor(value).dtype.kind in "biufcV" and not hasattr(value, "mask")


def is_same(one: object, other: object) -> bool:
    """Whether both are arrays of numbers with the same type, shape and elements. NaN equals NaN."""
    if not (is_array(one) and is_array(other)):
        return False
    first, second = from_tensor(one), from_tensor(other)
    if (first.dtype, first.shape) != (second.dtype, second.shape) or first.dtype.kind not in "biufc":
        return False
    differs, isnan = first != second, _numpy().isnan
    return bool(isnan(first[differs]).all() and isnan(second[differs]).all()) if differs.any() else True


def to_list(array: Any) -> Any:
    """Like `tolist`, which gives bare integers for times in nanoseconds."""
    dtype: Any = getattr(array, "dtype", None)
    if isinstance(dtype, class_of("numpy", "dtype")) and dtype.kind in "Mm":
        numpy, rounded = _numpy(), array.astype(f"{dtype.kind}8[us]")
        if numpy.array_equal(rounded, array, equal_nan=True):
            return (rounded if isinstance(numpy.zeros((), dtype).item(), int) else array).tolist()
        if dtype.kind == "m":
            raise TypeError("a timedelta64 is finer than a microsecond; round it, or convert it to a number")
        return numpy.where(numpy.isnat(array), None, numpy.datetime_as_string(array)).tolist()
    return array.tolist()


def from_tensor(value: Any) -> Any:
    """A torch tensor, on any device, as a numpy array. Other values are returned unchanged."""
    if not isinstance(value, class_of("torch", "Tensor")):
        return value
    try:
        return value.numpy(force=True)
    except (TypeError, RuntimeError) as problem:
        message = f"payload is a tensor that numpy cannot represent ({problem}); convert it first, as with .float()"
        raise Invalid(message, "INVALID", field="payload") from None


def headers_for(payload: Any, size: int, given: Mapping[str, str] | None, is_encoded: bool) -> Mapping[str, str] | None:
    """Returns the headers of an event whose payload has `size` bytes. `is_encoded`: it is text or JSON.

    Array headers in `given`, perhaps copied from a job, are kept only if the payload is raw bytes of the size that
    they describe.
    """
    own = {} if is_encoded or isinstance(payload, bytes | bytearray) else _describe(payload)
    if not given:
        return own or given
    if not own and (DTYPE_HEADER not in given or (not is_encoded and _size_of(given) == size)):
        return given
    return {name: value for name, value in given.items() if name not in HEADERS} | own


def _describe(buffer: Any) -> dict[str, str]:
    """The array headers of a buffer; none for plain bytes."""
    with memoryview(buffer) as view:
        shape, element, size = view.shape or (), view.format, view.itemsize
    dtype: Any = getattr(buffer, "dtype", None)
    if hasattr(dtype, "str"):
        typestr = dtype.str
    else:
        kind = KINDS.get(element.lstrip("@=<>!"))
        if kind is None or (isinstance(buffer, memoryview) and element == "B" and len(shape) == 1):
            return {}
        typestr = f"{'|' if size == 1 else BYTE_ORDERS.get(element[0], NATIVE_ORDER)}{kind}{size}"
    headers = {DTYPE_HEADER: typestr, SHAPE_HEADER: ",".join(map(str, shape))}
    if getattr(dtype, "names", None):
        headers[FIELDS_HEADER] = repr(_numpy().lib.format.dtype_to_descr(dtype))
    return headers


def _shape_of(text: str) -> tuple[int, ...]:
    return tuple(map(int, text.split(","))) if text else ()


def _size_of(headers: Mapping[str, str]) -> int | None:
    """The payload size in bytes that the headers describe; `None` if they are missing or malformed."""
    typestr, shape = TYPESTR.fullmatch(headers.get(DTYPE_HEADER, "")), headers.get(SHAPE_HEADER)
    if typestr is None or shape is None or not SHAPE.fullmatch(shape):
        return None
    # The number after `U` counts characters of 4 bytes.
    return math.prod(_shape_of(shape)) * int(typestr[2]) * (4 if typestr[1] == "U" else 1)


def _numpy() -> Any:
    """Imports numpy lazily, since it is an optional dependency."""
    return importlib.import_module("numpy")


def decode(payload: bytearray, headers: Mapping[str, str]) -> Any:
    """Implements `Event.array`."""
    if DTYPE_HEADER not in headers:
        message = f"payload is not an array: the header {DTYPE_HEADER} is missing; use numpy.frombuffer for raw bytes"
        raise Invalid(message, "INVALID", field="payload")
    typestr, shape = headers[DTYPE_HEADER], headers.get(SHAPE_HEADER)
    message = f"payload of {len(payload)} bytes is not an array of {DTYPE_HEADER} {typestr!r}, {SHAPE_HEADER} {shape!r}"
    if shape is None or _size_of(headers) != len(payload):
        raise Invalid(message, "INVALID", field="payload")
    numpy = _numpy()
    try:
        fields = headers.get(FIELDS_HEADER)
        dtype = numpy.lib.format.descr_to_dtype(ast.literal_eval(fields) if fields else typestr)
        # `frombuffer` refuses a dtype that holds objects.
        return numpy.frombuffer(payload, dtype).reshape(_shape_of(shape))
    except (TypeError, ValueError, SyntaxError, LookupError, MemoryError, RecursionError) as problem:
        raise Invalid(f"{message}: {problem}", "INVALID", field="payload") from None


def to_npy(array: Any) -> memoryview:
    """The array in numpy's .npy format."""
    file = io.BytesIO()
    try:
        _numpy().save(file, from_tensor(array), allow_pickle=False)
    except ValueError as problem:
        raise Invalid(f"array cannot be stored: {problem}", "INVALID", field="array") from None
    return file.getbuffer()


def from_npy(artifact: str, content: bytes) -> Any:
    try:
        return _numpy().lib.format.read_array(io.BytesIO(content), allow_pickle=False)
    except ValueError as problem:
        message = f"artifact {artifact} is not an array in .npy format, as put_array stores it: {problem}"
        raise Invalid(message, "INVALID", field="artifact") from None
