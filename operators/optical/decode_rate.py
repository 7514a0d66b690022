"""Measures how many random frames survive the simulated camera, by blur and noise."""

import tempfile
from pathlib import Path

import numpy as np
from arqonbus_optical.frames import CHECKSUM_SIZE, Receiver, split
from arqonbus_optical.simulator import Distortion, Simulator

FRAME_COUNT = 100
CHUNK_SIZE = 512


def main() -> None:
    message = np.random.default_rng(0).bytes(FRAME_COUNT * CHUNK_SIZE - CHECKSUM_SIZE)
    frames = split(message, 0, CHUNK_SIZE)
    for distortion in (Distortion(), Distortion(noise=24.0), Distortion(blur=2.4), Distortion(blur=3.6)):
        receiver = Receiver(0, len(frames))
        with tempfile.TemporaryDirectory() as directory:
            Simulator(distortion, seed=0).transmit(frames, receiver, Path(directory, "capture.avi"), lambda: None)
        right = sum(frames[index] == frame for index, frame in receiver.frames.items())
        wrong = len(receiver.frames) - right
        print(f"blur {distortion.blur}, noise {distortion.noise}: {right} of {len(frames)} frames, {wrong} wrong")


if __name__ == "__main__":
    main()
