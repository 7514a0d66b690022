/** Records a sound, and converts any audio that the browser can decode to a WAV file that the rig accepts. */

const RATE = 48_000;
/** The policy nvm-safety allows 20 s, of which the rig reserves 5.6 s, and 2 J, at 1 W for a full-scale signal. */
export const SECONDS_MAX = 10;
const JOULES_MAX = 1.9;
/** The browser decodes the whole file in memory. */
const FILE_MEGABYTES_MAX = 64;

export interface Sound {
  wav: Blob;
  seconds: number;
  /** How it differs from the original. */
  changes: string[];
}

/** Records until the promise that `started` returns is resolved, or for `SECONDS_MAX`. */
export async function record(started: () => Promise<void>): Promise<File> {
  // Speech processing would remove steady tones.
  const audio = { echoCancellation: false, noiseSuppression: false, autoGainControl: false };
  const microphone = await navigator.mediaDevices.getUserMedia({ audio }).catch((cause: unknown) => {
    throw new Error(`Cannot use the microphone (${String(cause)}). Allow it for this page, or upload a file.`);
  });
  try {
    const recorder = new MediaRecorder(microphone);
    const recorded = new Promise<BlobEvent>((resolve) => (recorder.ondataavailable = resolve));
    recorder.start();
    await Promise.race([started(), recorded, new Promise((resolve) => setTimeout(resolve, SECONDS_MAX * 1000))]);
    recorder.stop();
    return new File([(await recorded).data], "The recording");
  } finally {
    for (const track of microphone.getTracks()) track.stop();
  }
}

export async function prepare(file: File): Promise<Sound> {
  const decoded = await decode(file);
  const changes: string[] = [];
  const samples = new Float32Array(Math.min(decoded.length, SECONDS_MAX * RATE));
  if (decoded.duration >= SECONDS_MAX + 0.05) changes.push(`cut from ${decoded.duration.toFixed(1)} s`);
  if (decoded.numberOfChannels > 1) changes.push("mixed to mono");
  for (let channel = 0; channel < decoded.numberOfChannels; channel++) {
    const part = decoded.getChannelData(channel);
    for (let index = 0; index < samples.length; index++) samples[index] += part[index] / decoded.numberOfChannels;
  }
  const joules = samples.reduce((sum, sample) => sum + sample * sample, 0) / RATE;
  const peak = samples.reduce((most, sample) => Math.max(most, Math.abs(sample)), 0);
  const gain = Math.min(1, 1 / peak, Math.sqrt(JOULES_MAX / joules));
  const pcm = Int16Array.from(samples, (sample) => Math.round(sample * gain * 32_767));
  if (pcm.every((sample) => sample === 0)) {
    const when = changes.length > 0 ? ` when ${changes.join(" and ")}` : "";
    throw new Error(`${file.name} is silent${when}. Try another sound.`);
  }
  if (gain < 0.99) changes.push(`turned down by ${(-20 * Math.log10(gain)).toFixed(1)} dB to fit the rig’s limits`);
  return { wav: encodeWav(pcm), seconds: samples.length / RATE, changes };
}

async function decode(file: File): Promise<AudioBuffer> {
  if (file.size === 0) throw new Error(`${file.name} is empty. Try another sound.`);
  const megabytes = Math.ceil(file.size / 1e6);
  if (megabytes > FILE_MEGABYTES_MAX) {
    throw new Error(`${file.name} has ${megabytes} MB, the limit is ${FILE_MEGABYTES_MAX} MB. Use a shorter file.`);
  }
  return await new OfflineAudioContext(1, 1, RATE).decodeAudioData(await file.arrayBuffer()).catch(() => {
    throw new Error(`${file.name} has no audio that this browser can decode. Try a WAV, MP3, FLAC or Ogg file.`);
  });
}

function encodeWav(pcm: Int16Array<ArrayBuffer>): Blob {
  const size = pcm.byteLength;
  // PCM, one channel; samples and bytes per second; bytes and bits per sample.
  const format = [Uint16Array.of(1, 1), Uint32Array.of(RATE, 2 * RATE), Uint16Array.of(2, 16)];
  const header = ["RIFF", Uint32Array.of(36 + size), "WAVEfmt ", Uint32Array.of(16), ...format];
  return new Blob([...header, "data", Uint32Array.of(size), pcm]);
}
