/** Images and sounds. */
import type { JSX } from "preact";
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { Notice } from "../components/states";
import { decimal, duration } from "../format";
import { mediaType, type Bytes } from "./bytes";
import { drawSpectrogram } from "./spectrogram";

export function Media({ bytes, label }: { bytes: Bytes; label: string }): JSX.Element {
  const type = mediaType(bytes) ?? "";
  const url = useMemo(() => URL.createObjectURL(new Blob([bytes], { type })), [bytes]);
  const canvas = useRef<HTMLCanvasElement>(null);
  const [details, setDetails] = useState<string | null>("");
  useEffect(() => {
    if (canvas.current) {
      drawSpectrogram(canvas.current, bytes).then(
        ({ seconds, lowHz, highHz }) =>
          setDetails(
            `${duration(seconds * 1_000)}, ${Math.round(lowHz)} Hz to ${decimal(highHz / 1_000)} kHz (logarithmic)`,
          ),
        () => setDetails(null),
      );
    }
    return () => URL.revokeObjectURL(url);
  }, [url]);
  if (details === null)
    return <Notice severity="warn">{`This looks like ${type}, but the browser cannot decode it.`}</Notice>;
  return (
    <figure class="media">
      {type.startsWith("image/") ? (
        <img
          src={url}
          alt={label}
          onLoad={({ currentTarget: image }) => setDetails(`${image.naturalWidth} × ${image.naturalHeight}`)}
          onError={() => setDetails(null)}
        />
      ) : (
        <>
          <canvas ref={canvas} width={640} role="img" aria-label={`Spectrogram of ${label}`} />
          <audio controls src={url} aria-label={label} />
        </>
      )}
      <figcaption class="muted small">{[label, type, details].filter(Boolean).join(" · ")}</figcaption>
    </figure>
  );
}
