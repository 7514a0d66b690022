"""Computes the parameters needed to redraw a picture of a noisy checkerboard."""

from typing import TypedDict

import numpy as np
from numpy.typing import NDArray

Pixels = NDArray[np.uint8]  # height x width x 3
Values = NDArray[np.float64]  # sums are exact, as they are integers below 2**53

CELL_PX_MIN, CELL_PX_MAX = 2, 64
SIGNIFICANCE_MIN = 60.0  # noise alone reaches about 30
RESIDUAL_CORRELATION_MAX = 0.2  # noise is uncorrelated, other shapes are not
RESIDUAL_SHARE_MAX = 0.05  # fraction of the colour distance; allows softened edges
CLIPPED_FRACTION = 0.01  # fraction of values at 0 or 255 that indicates clipping


def fold(values: Values, period: int) -> Values:
    """Sums the rows that are `period` apart."""
    whole = len(values) // period * period
    folded: Values = values[:whole].reshape(-1, period, *values.shape[1:]).sum(axis=0)
    folded[: len(values) - whole] += values[whole:]
    return folded


def score(picture: Values, cell: int) -> Values:
    """The sum of squares that two colours explain, indexed by phase_y and phase_x."""
    height, width, _ = picture.shape
    waves = 1.0 - 2.0 * ((np.arange(2 * cell) + np.arange(cell)[:, None]) // cell % 2)
    cells = fold(fold(picture, 2 * cell).swapaxes(0, 1), 2 * cell)
    sums = np.tensordot(np.tensordot(waves, cells, (1, 1)), waves, (1, 1)).swapaxes(1, 2)
    signs = np.outer(waves @ fold(np.ones(height), 2 * cell), waves @ fold(np.ones(width), 2 * cell))
    count = width * height
    over = ((count * sums - signs[..., None] * cells.sum(axis=(0, 1))) ** 2).sum(axis=2)
    under = count**2 - signs**2
    # The denominator is 0 if no edge falls into the picture.
    explained: Values = np.divide(over, under, out=np.zeros_like(over), where=under > 0) / count
    return explained


def color_and_noise(values: Pixels) -> tuple[int, float, float]:
    """Returns the colour without noise, the noise's sum of squares, and the number of values in that sum.

    Clipping at one end shifts the mean but not the median. Only the unclipped half is used in that case.
    """
    counts = np.bincount(values, minlength=256)
    median, mean = int(np.searchsorted(counts.cumsum(), len(values) / 2, side="right")), float(values.mean())
    low, high = counts[[0, 255]] > CLIPPED_FRACTION * len(values)
    if low != high:
        noise = (values[values > median] if low else values[values < median]) - float(median)
        return median, float((noise**2).sum()), len(values) / 2
    return median if low else int(mean + 0.5), float(((values - mean) ** 2).sum()), len(values)


class Seed(TypedDict):
    """Pixel (x, y) has `color_a` where (x + phase_x_px) // cell_px + (y + phase_y_px) // cell_px is even."""

    asset_type: str
    width: int
    height: int
    cell_px: int
    phase_x_px: int
    phase_y_px: int
    color_a: list[int]
    color_b: list[int]
    noise_sigma: float


class NotCheckerboard(ValueError):
    """No two colours explain the picture."""


def distill(pixels: Pixels) -> Seed:
    """Finds the best-fitting cell size and phase. Raises `NotCheckerboard` if the fit is poor."""
    height, width, _ = pixels.shape
    picture = pixels.astype(float)
    scores = {cell: score(picture, cell) for cell in range(CELL_PX_MIN, min(CELL_PX_MAX, max(width, height)) + 1)}
    cell = max(scores, key=lambda cell: float(scores[cell].max()))
    phase_y, phase_x = divmod(int(scores[cell].argmax()), cell)

    is_b = ((np.arange(height) + phase_y)[:, None] // cell + (np.arange(width) + phase_x) // cell) % 2 == 1
    if scores[cell].max() == 0:
        raise NotCheckerboard("not a checkerboard: one colour")
    means = np.array([picture[~is_b].mean(axis=0), picture[is_b].mean(axis=0)])
    residual = picture - means[is_b.astype(int)]
    variance = float((residual**2).mean())
    if scores[cell].max() < SIGNIFICANCE_MIN * variance:
        raise NotCheckerboard("not a checkerboard: the colours cannot be distinguished from the noise")
    beside, below = residual[:, 1:] * residual[:, :-1], residual[1:] * residual[:-1]
    correlation = (beside.sum() + below.sum()) / (beside.size + below.size) / (variance or 1.0)
    distance = float(np.sqrt(((means[0] - means[1]) ** 2).mean()))
    if correlation > RESIDUAL_CORRELATION_MAX and variance**0.5 > RESIDUAL_SHARE_MAX * distance:
        raise NotCheckerboard(f"not a checkerboard: other shapes remain after the best fit (cell {cell} px)")

    parts = [color_and_noise(pixels[is_b == b, lane]) for b in (False, True) for lane in range(3)]
    colors, squares, counts = zip(*parts, strict=True)
    if colors[:3] == colors[3:]:
        raise NotCheckerboard("not a checkerboard: one colour")
    return Seed(
        asset_type="NoisyCheckerboard",
        width=width,
        height=height,
        cell_px=cell,
        phase_x_px=phase_x,
        phase_y_px=phase_y,
        color_a=list(colors[:3]),
        color_b=list(colors[3:]),
        noise_sigma=float(np.sqrt(sum(squares) / sum(counts))),
    )
