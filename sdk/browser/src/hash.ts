/**
 * Unseeded XXH3, which maps a key to its partition and a stream to its producer id. Existing libraries use WebAssembly,
 * which a strict content security policy blocks. The steps and constants are those of xxhash.h, version 0.8.
 */
import { Partitioner } from "./codes.js";

const MASK = (1n << 64n) - 1n;
const PRIME32 = [0x9e3779b1n, 0x85ebca77n, 0xc2b2ae3dn];
const PRIME64 = [
  0x9e3779b185ebca87n,
  0xc2b2ae3d27d4eb4fn,
  0x165667b19e3779f9n,
  0x85ebca77c2b2ae63n,
  0x27d4eb2f165667c5n,
];
const SECRET_TEXT =
  "b8fe6c3923a44bbe7c01812cf721ad1cded46de9839097db7240a4a4b7b3671fcb79e64eccc0e578825ad07dccff7221b8084674f743248e" +
  "e03590e6813a264c3c2852bb91c300cb88d0658b1b532ea371644897a20df94e3819ef46a9deacd8a8fa763fe39c343ff9dcbbc7c70b4f1d" +
  "8a51e04bcdb45931c89f7ec9d9787364eac5ac8334d3ebc3c581a0fffa1363eb170ddd51b7f0da49d316552629d4689e2b16be587d47a1fc" +
  "8ff8b8d17ad031ce45cb3a8f95160428afd7fbcabb4b407e";
const STRIPE_SIZE = 64;
const BLOCK_SIZE = 1_024;

const SECRET = new DataView(
  Uint8Array.from({ length: 192 }, (_, at) => parseInt(SECRET_TEXT.slice(2 * at, 2 * at + 2), 16)).buffer,
);
const secret = (at: number): bigint => SECRET.getBigUint64(at, true);

export function partitionOf(key: Uint8Array, count: number, partitioner: Partitioner): number {
  return partitioner === Partitioner.MURMUR2 ? murmur2(key) % count : Number(xxh3(key) % BigInt(count));
}

export function xxh3(bytes: Uint8Array): bigint {
  const size = bytes.length;
  const view = new DataView(bytes.buffer, bytes.byteOffset, size);
  const u64 = (at: number): bigint => view.getBigUint64(at, true);
  const mix = (at: number, key: number): bigint => fold(u64(at) ^ secret(key), u64(at + 8) ^ secret(key + 8));
  const length = BigInt(size);

  if (size === 0) return avalanche64(secret(56) ^ secret(64));
  if (size <= 3) {
    const combined = (bytes[0] << 16) | (bytes[size >> 1] << 24) | bytes[size - 1] | (size << 8);
    const flip = SECRET.getUint32(0, true) ^ SECRET.getUint32(4, true);
    return avalanche64(BigInt((combined ^ flip) >>> 0));
  }
  if (size <= 8) {
    const input = BigInt(view.getUint32(size - 4, true)) + (BigInt(view.getUint32(0, true)) << 32n);
    let hash = input ^ secret(8) ^ secret(16);
    hash ^= rotate(hash, 49n) ^ rotate(hash, 24n);
    hash = (hash * 0x9fb21c651e98df25n) & MASK;
    hash ^= (hash >> 35n) + length;
    hash = (hash * 0x9fb21c651e98df25n) & MASK;
    return hash ^ (hash >> 28n);
  }
  if (size <= 16) {
    const low = u64(0) ^ secret(24) ^ secret(32);
    const high = u64(size - 8) ^ secret(40) ^ secret(48);
    return avalanche(length + swap(low) + high + fold(low, high));
  }
  if (size <= 128) {
    let sum = length * PRIME64[0];
    for (let pair = (size - 1) >> 5; pair >= 0; pair--) {
      sum += mix(16 * pair, 32 * pair) + mix(size - 16 * (pair + 1), 32 * pair + 16);
    }
    return avalanche(sum);
  }
  if (size <= 240) {
    let sum = length * PRIME64[0];
    for (let round = 0; round < 8; round++) sum += mix(16 * round, 16 * round);
    sum = avalanche(sum);
    for (let round = 8; round < size >> 4; round++) sum += mix(16 * round, 16 * (round - 8) + 3);
    return avalanche(sum + mix(size - 16, 136 - 17));
  }
  return merge(accumulate(u64, size), 11, length * PRIME64[0]);
}

/** XXH3-128 of at least one byte, little-endian. */
export function xxh128(bytes: Uint8Array): Uint8Array {
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
  const [low, high] = bytes.length <= 16 ? short128(bytes, view) : long128(view);
  const hash = new DataView(new ArrayBuffer(16));
  hash.setBigUint64(0, low, true);
  hash.setBigUint64(8, high, true);
  return new Uint8Array(hash.buffer);
}

function short128(bytes: Uint8Array, view: DataView): [low: bigint, high: bigint] {
  const size = bytes.length;
  if (size <= 3) {
    const swapped = (bytes[size - 1] << 24) | (size << 16) | (bytes[0] << 8) | bytes[size >> 1];
    const flip = SECRET.getUint32(8, true) ^ SECRET.getUint32(12, true);
    return [xxh3(bytes), avalanche64(BigInt((((swapped << 13) | (swapped >>> 19)) ^ flip) >>> 0))];
  }
  if (size <= 8) {
    const input = BigInt(view.getUint32(0, true)) + (BigInt(view.getUint32(size - 4, true)) << 32n);
    const product = (input ^ secret(16) ^ secret(24)) * (PRIME64[0] + BigInt(size << 2));
    const high = ((product >> 64n) + (product << 1n)) & MASK;
    let low = (product & MASK) ^ (high >> 3n);
    low = ((low ^ (low >> 35n)) * 0x9fb21c651e98df25n) & MASK;
    return [low ^ (low >> 28n), avalanche(high)];
  }
  const last = view.getBigUint64(size - 8, true);
  const product = (view.getBigUint64(0, true) ^ last ^ secret(32) ^ secret(40)) * PRIME64[0];
  const keyed = last ^ secret(48) ^ secret(56);
  const high = ((product >> 64n) + keyed + (keyed & 0xffffffffn) * (PRIME32[1] - 1n)) & MASK;
  const low = ((product + (BigInt(size - 1) << 54n)) & MASK) ^ swap(high);
  const mixed = ((high << 64n) | low) * PRIME64[1];
  return [avalanche(mixed), avalanche(mixed >> 64n)];
}

function long128(view: DataView): [low: bigint, high: bigint] {
  const size = view.byteLength;
  const length = BigInt(size);
  const u64 = (at: number): bigint => view.getBigUint64(at, true);
  if (size > 240) {
    const sums = accumulate(u64, size);
    return [merge(sums, 11, length * PRIME64[0]), merge(sums, 192 - STRIPE_SIZE - 11, ~(length * PRIME64[1]))];
  }
  let low = length * PRIME64[0];
  let high = 0n;
  const half = (sum: bigint, at: number, other: number, key: number): bigint =>
    (sum + fold(u64(at) ^ secret(key), u64(at + 8) ^ secret(key + 8))) ^ (u64(other) + u64(other + 8));
  const mix = (first: number, second: number, key: number): void => {
    low = half(low, first, second, key);
    high = half(high, second, first, key + 16);
  };
  if (size <= 128) {
    for (let pair = (size - 1) >> 5; pair >= 0; pair--) mix(16 * pair, size - 16 * (pair + 1), 32 * pair);
  } else {
    for (let at = 0; at < 128; at += 32) mix(at, at + 16, at);
    low = avalanche(low);
    high = avalanche(high);
    for (let at = 128; at + 32 <= size; at += 32) mix(at, at + 16, at - 128 + 3);
    mix(size - 16, size - 32, 136 - 17 - 16);
  }
  return [avalanche(low + high), -avalanche(low * PRIME64[0] + high * PRIME64[3] + length * PRIME64[1])];
}

function accumulate(u64: (at: number) => bigint, size: number): bigint[] {
  const sums = [PRIME32[2], PRIME64[0], PRIME64[1], PRIME64[2], PRIME64[3], PRIME32[1], PRIME64[4], PRIME32[0]];
  const add = (at: number, key: number): void => {
    for (let lane = 0; lane < 8; lane++) {
      const value = u64(at + 8 * lane);
      const keyed = value ^ secret(key + 8 * lane);
      sums[lane ^ 1] = (sums[lane ^ 1] + value) & MASK;
      sums[lane] = (sums[lane] + (keyed & 0xffffffffn) * (keyed >> 32n)) & MASK;
    }
  };
  const last = size - 1;
  for (let at = 0; at + STRIPE_SIZE <= last; at += STRIPE_SIZE) {
    add(at, (at % BLOCK_SIZE) >> 3);
    if ((at + STRIPE_SIZE) % BLOCK_SIZE === 0) {
      for (let lane = 0; lane < 8; lane++) {
        sums[lane] = ((sums[lane] ^ (sums[lane] >> 47n) ^ secret(128 + 8 * lane)) * PRIME32[0]) & MASK;
      }
    }
  }
  add(size - STRIPE_SIZE, 192 - STRIPE_SIZE - 7);
  return sums;
}

function merge(sums: bigint[], key: number, hash: bigint): bigint {
  for (let pair = 0; pair < 4; pair++) {
    hash += fold(sums[2 * pair] ^ secret(key + 16 * pair), sums[2 * pair + 1] ^ secret(key + 8 + 16 * pair));
  }
  return avalanche(hash);
}

function fold(one: bigint, other: bigint): bigint {
  const product = one * other;
  return (product & MASK) ^ (product >> 64n);
}

function rotate(value: bigint, bits: bigint): bigint {
  return ((value << bits) | (value >> (64n - bits))) & MASK;
}

function swap(value: bigint): bigint {
  const view = new DataView(new ArrayBuffer(8));
  view.setBigUint64(0, value, true);
  return view.getBigUint64(0);
}

function avalanche(hash: bigint): bigint {
  hash &= MASK;
  hash = ((hash ^ (hash >> 37n)) * 0x165667919e3779f9n) & MASK;
  return hash ^ (hash >> 32n);
}

function avalanche64(hash: bigint): bigint {
  hash = ((hash ^ (hash >> 33n)) * PRIME64[1]) & MASK;
  hash = ((hash ^ (hash >> 29n)) * PRIME64[2]) & MASK;
  return hash ^ (hash >> 32n);
}

/** The 32-bit MurmurHash2 with Kafka's seed. As in Kafka's partitioner, the sign bit is cleared. */
export function murmur2(bytes: Uint8Array): number {
  const scale = (value: number): number => Math.imul(value, 0x5bd1e995);
  let hash = 0x9747b28c ^ bytes.length;
  for (let at = 0; at < bytes.length; at += 4) {
    const word = bytes.subarray(at, at + 4).reduceRight((high, byte) => (high << 8) | byte, 0);
    hash = at + 4 > bytes.length ? scale(hash ^ word) : scale(hash) ^ scale(scale(word) ^ (scale(word) >>> 24));
  }
  hash = scale(hash ^ (hash >>> 13));
  return (hash ^ (hash >>> 15)) & 0x7fffffff;
}
