/** Shows a payload or an artifact as JSON, text, an image, a sound or hex. */
import { Download, Paperclip } from "lucide-preact";
import type { JSX } from "preact";
import { useMemo, useState } from "preact/hooks";
import { address, parsePosition, request, type Schemas } from "../api";
import { Loaded } from "../components/states";
import { size } from "../format";
import { useLoad } from "../polling";
import { arrayLines, asText, embeddedMedia, hexLines, mediaType, payloadOf, type Bytes } from "./bytes";
import { parse, strings, toLines, tokenClass, tokens } from "./json";
import { Media } from "./media";

const LINE_COUNT_MAX = 1_000;
const TEXT_SIZE_MAX = 200_000;
const ATTACHMENT_COUNT_MAX = 12;
/** A larger artifact is only offered as a download. */
const ARTIFACT_SIZE_MAX = 16 << 20;

/** The images, sounds and artifact names in a JSON document, with their paths. */
function attachmentsOf(text: string | undefined): [string, Bytes | string][] {
  const found: [string, Bytes | string][] = [];
  for (const [path, value] of strings(parse(text ?? "") ?? null)) {
    const attachment = /^artifact:v1:\S+$/.test(value) ? value : embeddedMedia(value);
    if (attachment && found.push([path, attachment]) === ATTACHMENT_COUNT_MAX) break;
  }
  return found;
}

interface ViewerProps {
  bytes: Bytes;
  label: string;
  download: string;
  /** The lines of a raw array. */
  numbers?: string[];
}

function Viewer({ bytes, label, download, numbers }: ViewerProps): JSX.Element {
  const [chosen, choose] = useState<string>();
  const { text, json, type } = useMemo(() => {
    const text = asText(bytes);
    const json = parse(text ?? "");
    return {
      text,
      json: json === undefined ? undefined : toLines(json, { stringSizeMax: 200 }),
      type: mediaType(bytes),
    };
  }, [bytes]);
  const modes = [
    numbers && "Numbers",
    type && (type.startsWith("image/") ? "Image" : "Audio"),
    json && "JSON",
    text !== undefined && "Text",
    "Hex",
  ].filter((mode) => typeof mode === "string");
  const mode = chosen ?? modes[0];
  const [content, isCut] = useMemo((): [JSX.Element[] | string | undefined, boolean] => {
    const lines = mode === "JSON" ? json : mode === "Numbers" ? numbers : undefined;
    if (lines)
      return [
        lines.slice(0, LINE_COUNT_MAX).map((line) => (
          <div>
            {tokens(line).map((token) => (
              <span class={tokenClass(token)}>{token}</span>
            ))}
          </div>
        )),
        lines.length > LINE_COUNT_MAX,
      ];
    if (mode === "Text" && text !== undefined) return [text.slice(0, TEXT_SIZE_MAX), text.length > TEXT_SIZE_MAX];
    if (mode === "Hex")
      return [hexLines(bytes.subarray(0, 16 * LINE_COUNT_MAX)).join("\n"), bytes.length > 16 * LINE_COUNT_MAX];
    return [undefined, false];
  }, [bytes, mode]);
  return (
    <div class="viewer">
      <div class="row">
        <div class="segments" role="group" aria-label={`Format of ${label}`}>
          {modes.map((name) => (
            <button aria-pressed={name === mode} onClick={() => choose(name)}>
              {name}
            </button>
          ))}
        </div>
        <span class="muted small grow">
          {size(bytes.length)}
          {isCut && "; only the start is shown"}
        </span>
        <a class="row small" href={download} download>
          <Download size={14} />
          Download
        </a>
      </div>
      {content === undefined ? (
        <Media bytes={bytes} label={label} />
      ) : (
        <pre class={mode === "Hex" ? "code hex" : "code"} tabIndex={0}>
          {content}
        </pre>
      )}
    </div>
  );
}

interface ArtifactProps {
  name: string;
  label: string;
  url: string;
  isOpen: boolean;
}

function Artifact({ name, label, url, isOpen }: ArtifactProps): JSX.Element {
  const [isShown, setShown] = useState(isOpen);
  const load = async (signal: AbortSignal): Promise<{ bytes?: Bytes; length: number; warnings: string[] }> => {
    const response = await request(url, { signal });
    const length = Number(response.headers.get("content-length") ?? Infinity);
    if (length > ARTIFACT_SIZE_MAX) await response.body?.cancel();
    return {
      length,
      bytes: length > ARTIFACT_SIZE_MAX ? undefined : new Uint8Array(await response.arrayBuffer()),
      warnings: [],
    };
  };
  const loading = useLoad(isShown ? url : null, load, Infinity);
  return (
    <details class="artifact" open={isShown} onToggle={(event) => setShown(event.currentTarget.open)}>
      <summary title={name}>
        <Paperclip size={14} /> {label} <span class="muted mono">sha256:{name.slice(-64, -52)}</span>
      </summary>
      {isShown && (
        <Loaded from={loading}>
          {({ bytes, length }) =>
            bytes ? (
              <Viewer bytes={bytes} label={label} download={url} />
            ) : (
              <p>
                It is too large to show.{" "}
                <a href={url} download>
                  Download{length < Infinity && ` ${size(length)}`}
                </a>
              </p>
            )
          }
        </Loaded>
      )}
    </details>
  );
}

function payloadAddress(event: Schemas["Event"]): string {
  return address("/topics/{topic}/events/{partition}/{offset}/payload", parsePosition(event.position));
}

/** The images and sounds in an event's JSON, and its artifacts. */
export function Attachments({ event }: { event: Schemas["Event"] }): JSX.Element {
  const attachments = useMemo(() => {
    const named = attachmentsOf(event.payload);
    const loaded = !event.payload_artifact && event.headers["arqonbus-large-payload"];
    const others = event.artifacts.filter((name) => name !== loaded && named.every(([, other]) => other !== name));
    const label = (name: string): string => (name === event.payload_artifact ? "payload" : "artifact");
    return [...named, ...others.map((name): [string, string] => [label(name), name])];
  }, [event.position]);
  // The artifact of a packed payload does not hold its JSON.
  const urlOf = (name: string): string =>
    name === event.payload_artifact ? payloadAddress(event) : address("/artifact", { name });
  return (
    <>
      {attachments.map(([label, content], index) =>
        typeof content === "string" ? (
          <Artifact key={content} name={content} label={label} url={urlOf(content)} isOpen={index < 2} />
        ) : (
          <Media bytes={content} label={label} />
        ),
      )}
    </>
  );
}

export function Payload({ event }: { event: Schemas["Event"] }): JSX.Element {
  const [bytes, numbers] = useMemo(() => [payloadOf(event), arrayLines(event)] as const, [event.position]);
  return (
    <div class="stack" key={event.position}>
      {bytes.length > 0 ? (
        <Viewer bytes={bytes} label="payload" download={payloadAddress(event)} numbers={numbers} />
      ) : (
        event.artifacts.length === 0 && (
          <p class="muted">
            {event.tombstone ? "A tombstone: it deletes its key from a compacted topic." : "The payload is empty."}
          </p>
        )
      )}
      <Attachments event={event} />
    </div>
  );
}
