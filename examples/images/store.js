// Stores images in a `wasi:blobstore` container.
import { getContainer } from 'wasi:blobstore/blobstore@0.2.0-draft';
import { IncomingValue, OutgoingValue } from 'wasi:blobstore/types@0.2.0-draft';

/** Maximum number of images shown. */
const SHOWN_MAX = 500;
const ALL = 2n ** 63n;
/** Maximum number of bytes that a stream is guaranteed to accept in one write. */
const PIECE_BYTES = 4096;

/** Signatures of the file formats that browsers display only as images. */
const TYPES = [
  { type: 'image/jpeg', at: 0, begin: '\xff\xd8\xff' },
  { type: 'image/png', at: 0, begin: '\x89PNG\r\n\x1a\n' },
  { type: 'image/gif', at: 0, begin: 'GIF8' },
  { type: 'image/webp', at: 8, begin: 'WEBP' },
  { type: 'image/avif', at: 4, begin: 'ftypavif' },
];

/**
 * Detects an image's media type from its first bytes. Returns nothing for other data.
 * @param {Uint8Array} bytes
 */
export function typeOf(bytes) {
  const begins = (/** @type {{ at: number, begin: string }} */ { at, begin }) =>
    [...begin].every((letter, i) => bytes[at + i] === letter.charCodeAt(0));
  return TYPES.find(begins)?.type;
}

/** Returns the names, sizes and dates of all images, newest first. */
export function list() {
  const container = getContainer('images');
  const names = container.listObjects();
  const pictures = [];
  for (let isLast = false; !isLast && pictures.length < SHOWN_MAX; ) {
    const [some, end] = names.readStreamObjectNames(BigInt(SHOWN_MAX));
    isLast = end;
    for (const name of some) {
      // The image may be deleted concurrently.
      if (!container.hasObject(name)) continue;
      const { size, createdAt } = container.objectInfo(name);
      pictures.push({ name, size: Number(size), date: new Date(Number(createdAt) * 1000) });
    }
  }
  return pictures.sort((a, b) => b.date.getTime() - a.date.getTime());
}

/** @param {string} name */
export function read(name) {
  const container = getContainer('images');
  if (!container.hasObject(name)) return undefined;
  const value = container.getData(name, 0n, ALL);
  const bytes = /** @type {Uint8Array<ArrayBuffer>} */ (IncomingValue.incomingValueConsumeSync(value));
  return { bytes, type: typeOf(bytes) ?? 'application/octet-stream' };
}

/**
 * @param {string} name
 * @param {Uint8Array} bytes
 */
export function write(name, bytes) {
  const value = OutgoingValue.newOutgoingValue();
  getContainer('images').writeData(name, value);
  const body = value.outgoingValueWriteBody();
  for (let at = 0; at < bytes.length; at += PIECE_BYTES) {
    body.blockingWriteAndFlush(bytes.subarray(at, at + PIECE_BYTES));
  }
  // The stream must be released to complete the value.
  body[Symbol.dispose]();
  OutgoingValue.finish(value);
}

/** @param {string} name */
export function remove(name) {
  getContainer('images').deleteObject(name);
}

/**
 * Formats an error as text.
 * @param {any} error
 */
export function reason(error) {
  return String(error?.payload ?? error);
}
