import FFT from "fft.js";
import type { Bytes } from "./bytes";

const WINDOW_SIZE = 1_024;
const HEIGHT = 160;
/** The bin of the lowest row. */
const FIRST_BIN = 1;
const RANGE_DB = 70;
/** From silent to loud, with increasing lightness. */
const COLORS = [
  [10, 10, 35],
  [75, 25, 120],
  [185, 55, 115],
  [250, 140, 60],
  [252, 250, 190],
];

/** Browsers resample what they decode, so a WAV file is decoded at its own rate. */
function sampleRate(bytes: Bytes): number {
  const hasFormatFirst = bytes.length > 28 && String.fromCharCode(...bytes.subarray(8, 16)) === "WAVEfmt ";
  const rate = hasFormatFirst ? new DataView(bytes.buffer, bytes.byteOffset).getUint32(24, true) : 48_000;
  return Math.min(Math.max(rate, 8_000), 96_000);
}

function color(level: number): number[] {
  const position = Math.min(Math.max(level, 0), 0.999) * (COLORS.length - 1);
  const [low = [], high = []] = COLORS.slice(Math.floor(position));
  return [...low.map((value, channel) => value + ((high[channel] ?? 0) - value) * (position % 1)), 255];
}

/** Draws the first channel, with frequency on a logarithmic axis. Returns the duration and the range of the axis. */
export async function drawSpectrogram(
  canvas: HTMLCanvasElement,
  bytes: Bytes,
): Promise<{ seconds: number; lowHz: number; highHz: number }> {
  const sound = await new OfflineAudioContext(1, 1, sampleRate(bytes)).decodeAudioData(bytes.slice().buffer);
  const [samples, fft, { width }, height] = [sound.getChannelData(0), new FFT(WINDOW_SIZE), canvas, HEIGHT];
  const binOf = (row: number): number => FIRST_BIN * (WINDOW_SIZE / 2 / FIRST_BIN) ** (row / HEIGHT);
  const columns = Array.from({ length: width }, (_, x) => {
    const start = Math.floor((x / width) * Math.max(samples.length - WINDOW_SIZE, 0));
    const hann = (index: number): number => Math.sin((Math.PI * index) / WINDOW_SIZE) ** 2;
    const spectrum = new Float32Array(2 * WINDOW_SIZE);
    fft.realTransform(
      spectrum,
      Float32Array.from({ length: WINDOW_SIZE }, (_, index) => (samples[start + index] ?? 0) * hann(index)),
    );
    const magnitude = (bin: number): number => Math.hypot(spectrum[2 * bin] ?? 0, spectrum[2 * bin + 1] ?? 0);
    return Array.from({ length: height }, (_, row) => {
      const [first, end] = [Math.round(binOf(row)), Math.round(binOf(row + 1))];
      return (
        20 *
        Math.log10(
          Math.max(1e-9, ...Array.from({ length: Math.max(end - first, 1) }, (_, index) => magnitude(first + index))),
        )
      );
    });
  });
  const loudest = Math.max(-RANGE_DB, ...columns.map((column) => Math.max(...column)));
  const image = new ImageData(width, height);
  columns.forEach((column, x) =>
    column.forEach((db, row) =>
      image.data.set(color(1 + (db - loudest) / RANGE_DB), 4 * ((height - 1 - row) * width + x)),
    ),
  );
  canvas.height = height;
  canvas.getContext("2d")?.putImageData(image, 0, 0);
  return { seconds: sound.duration, lowHz: (FIRST_BIN * sound.sampleRate) / WINDOW_SIZE, highHz: sound.sampleRate / 2 };
}
