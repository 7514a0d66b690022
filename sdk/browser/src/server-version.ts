/** Refuses Shields and clusters that are too old for this client. They would ignore parts of its requests. */

import { BusError } from "./error.js";
import type { TopicDescription, Welcome } from "./wire.js";

/** As `FORMAT_MIN` in proto/src/format.rs. */
export const FORMAT_MIN = 19;

export function checkWelcome({ completesAndWatches }: Welcome): void {
  if (!completesAndWatches) throw tooOld("the Shield is too old for this client");
}

export function checkFormat({ format }: TopicDescription): void {
  if (format < FORMAT_MIN) {
    throw tooOld(`the cluster has format ${format}, and this client needs ${FORMAT_MIN} or later`);
  }
}

function tooOld(problem: string): BusError {
  const remedy = "upgrade the nodes and Shields to 0.6.0 or later, then run `arqon cluster finish-upgrade`";
  return new BusError("UNSUPPORTED_VERSION", `${problem}; ${remedy}`);
}
