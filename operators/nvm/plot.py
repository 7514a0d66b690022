"""Draws the pictures of docs/reference/operator-measurements.md.

    python plot.py signal SENT.wav CAPTURE.wav OUT.png
    python plot.py snr RATES.csv OUT.png

SENT.wav and CAPTURE.wav are the captures of the same job on the devices "cable" and "room:snr=10". RATES.csv is the
output of `cargo run --release -p nvm-operator --example error_rate`.
"""

import csv
import io
import sys
from pathlib import Path

import numpy as np
from matplotlib.figure import Figure
from numpy.typing import NDArray
from PIL import Image

RATE = 48_000


def read_capture(path: str) -> NDArray[np.float32]:
    """The samples of a capture, whose last chunk holds 32-bit floats."""
    return np.frombuffer(Path(path).read_bytes().partition(b"data")[2][4:], "<f4")


def signal(sent: str, capture: str) -> Figure:
    figure = Figure(figsize=(9, 4.2), layout="constrained")
    axes = figure.subplot_mosaic([["Sent", "Spectrum"], ["Captured", "Spectrum"]])
    for name, path, color in ("Sent", sent, "C0"), ("Captured", capture, "C1"):
        samples = read_capture(path)
        axes[name].plot(np.arange(len(samples)) / RATE, samples, color, linewidth=0.3)
        axes[name].set(title=name, ylim=(-1.1, 1.1), ylabel="amplitude")
        axes["Spectrum"].psd(samples, NFFT=1024, Fs=RATE, color=color, linewidth=1, label=name)
    axes["Captured"].set(xlabel="seconds")
    axes["Spectrum"].set(title="Spectrum", xlabel="Hz", ylabel="dB/Hz", xlim=(0, 16_000), xticks=range(0, 16_001, 4000))
    axes["Spectrum"].set(ylim=(-100, -45), yticks=range(-100, -45, 10))
    axes["Spectrum"].legend()
    return figure


def snr(rates: str) -> Figure:
    rows = list(csv.DictReader(Path(rates).read_text().splitlines()))
    figure = Figure(figsize=(9, 3.4), layout="constrained")
    frames, bits = figure.add_subplot(1, 2, 1), figure.add_subplot(1, 2, 2)
    for profile in dict.fromkeys(row["profile"] for row in rows):
        own = [row for row in rows if row["profile"] == profile]
        snrs = [float(row["snr_db"]) for row in own]
        frames.plot(snrs, [1 - int(row["decoded"]) / int(row["frames"]) for row in own], "o-", label=profile)
        bits.semilogy(snrs, [float(row["bit_error_rate"]) or np.nan for row in own], "o-")
    frames.set(title=f"Frame error rate ({rows[0]['frames']} frames per point)")
    bits.set(title="Bit error rate before correction")
    for axes in frames, bits:
        axes.set(xlabel="SNR over the full band (dB)")
        axes.grid(alpha=0.3)
    frames.legend()
    return figure


def save(figure: Figure, path: str) -> None:
    """Saves with a palette, for a smaller file."""
    picture = io.BytesIO()
    figure.savefig(picture, dpi=100)
    Image.open(picture).convert("RGB").quantize(128).save(path, optimize=True)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["signal", sent_file, capture_file, out]:
            save(signal(sent_file, capture_file), out)
        case ["snr", rates_file, out]:
            save(snr(rates_file), out)
        case _:
            sys.exit(__doc__)
