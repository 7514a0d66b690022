declare module "lz4js" {
  /** Returns the index after the last byte written to `target`. */
  export function decompressBlock(
    source: Uint8Array,
    target: Uint8Array,
    sourceIndex: number,
    sourceSize: number,
    targetIndex: number,
  ): number;
}
