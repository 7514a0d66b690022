/** Draws the capture and the features. */
import type { StreamItem } from "arqonbus";
import type { Features, Observer } from "./circuit.js";

const CHUNK_SECONDS = 0.1;
/** The rig also records the silence before a sound and the echo after it. */
const MARGIN_SECONDS = 0.6;
const COLUMN_COUNT = 300;

export function find(selector: string): HTMLElement {
  const element = document.querySelector<HTMLElement>(selector);
  if (!element) throw new Error(`the page has no ${selector}`);
  return element;
}

export function say(selector: string, text: string): void {
  find(selector).textContent = text;
}

const audio = find("audio") as HTMLAudioElement;

export function clear(): void {
  for (const selector of ["#source", "#problem", "#stream", "#stream-problem", "#flags", "tbody"]) say(selector, "");
  for (const selector of ["#capture .badge", "#features .badge", "audio", "table"]) find(selector).hidden = true;
  find("#wave").removeAttribute("d");
  audio.pause();
  URL.revokeObjectURL(audio.src);
}

export class CaptureView implements Observer {
  private readonly peaks = new Array<number>(COLUMN_COUNT).fill(0);
  private rate = 0;
  private chunkCount = 0;

  constructor(private readonly soundSeconds: number) {}

  progress(text: string): void {
    say("#progress", text);
  }

  streamed(item: StreamItem): void {
    switch (item.kind) {
      case "start":
        this.rate = Number(item.headers["sample-rate"]);
        find("#capture .badge").hidden = item.headers.simulated !== "true";
        break;
      case "chunk":
        // The copy aligns the floats.
        this.draw(item.number * CHUNK_SECONDS, new Float32Array(item.payload.slice().buffer));
        say("#stream", `Live: chunk ${++this.chunkCount}`);
        break;
      case "gap":
        say("#stream-problem", `Chunks ${item.from} to ${item.to - 1} are missing.`);
        break;
      case "end":
        say("#stream", `Received ${this.chunkCount} of ${item.count} chunks at ${this.rate / 1000} kHz`);
        if (item.error) say("#stream-problem", `The stream was aborted: ${item.error}`);
    }
  }

  captured(wav: Blob): void {
    if (!find("#stream").textContent.startsWith("Received")) {
      say("#stream", `Received ${this.chunkCount} chunks before the stream fell behind`);
    }
    audio.src = URL.createObjectURL(new Blob([wav], { type: "audio/wav" }));
    audio.hidden = false;
  }

  private draw(startSeconds: number, samples: Float32Array): void {
    const columnSeconds = (this.soundSeconds + MARGIN_SECONDS) / COLUMN_COUNT;
    samples.forEach((sample, index) => {
      const column = Math.min(COLUMN_COUNT - 1, Math.floor((startSeconds + index / this.rate) / columnSeconds));
      this.peaks[column] = Math.max(this.peaks[column], Math.abs(sample));
    });
    const scale = 0.9 / Math.max(0.01, ...this.peaks);
    const lines = this.peaks.map((peak, column) => `M${column / COLUMN_COUNT} ${-peak * scale}V${peak * scale}`);
    find("#wave").setAttribute("d", lines.join(""));
  }
}

export function showFeatures({ simulated, flags = [], bowls }: Features): void {
  find("#features .badge").hidden = !simulated;
  if (flags.length > 0) say("#flags", `These features are unreliable. The capture is flagged: ${flags.join(", ")}.`);
  const total = bowls.reduce((sum, bowl) => sum + bowl.energy, 0);
  for (const bowl of bowls) {
    const percent = total > 0 ? (100 * bowl.energy) / total : 0;
    const bar = document.createElement("div");
    bar.className = "bar";
    bar.style.width = `${percent}%`;
    const centroid = bowl.centroid_hz === null ? "–" : `${bowl.centroid_hz.toFixed(0)} Hz`;
    const decay = bowl.decay_seconds === null ? "–" : `${bowl.decay_seconds.toFixed(1)} s`;
    const row = (find("tbody") as HTMLTableSectionElement).insertRow();
    for (const cell of [bowl.name, bar, `${percent.toFixed(1)} %`, centroid, decay]) row.insertCell().append(cell);
  }
  find("table").hidden = false;
}
