// Serves a function from `Request` to `Response` over `wasi:http`. Unlike the engine's `fetch` event, this
// works for any number of requests in one instance.
import { Fields, OutgoingBody, OutgoingResponse, ResponseOutparam } from 'wasi:http/types@0.2.12';
import { LazyRequest } from './request.js';
import { writeAll } from './streams.js';

/** @typedef {import('wasi:http/types@0.2.12').IncomingRequest} IncomingRequest */

/** The node manages the connection, and rejects these headers. */
const CONNECTION_HEADERS = new Set(['connection', 'keep-alive', 'transfer-encoding', 'upgrade']);
const UTF8 = new TextEncoder();
const BODY_READERS = /** @type {const} */ (['arrayBuffer', 'blob', 'formData', 'json', 'text']);

// The engine lacks this method. Splitting the body locks it, so the original then reads from a second copy.
Response.prototype.clone ??= /** @this {Response} */ function () {
  const [own, copy] = (this.body?.tee() ?? [null, null]).map((body) => new Response(body, this));
  for (const name of BODY_READERS) {
    Object.defineProperty(this, name, { configurable: true, value: () => own[name]() });
  }
  Object.defineProperty(this, 'body', { configurable: true, get: () => own.body });
  Object.defineProperty(this, 'bodyUsed', { configurable: true, get: () => own.bodyUsed });
  return copy;
};

/**
 * Creates the export `wasi:http/incoming-handler`. The request body is read first, and the response body is
 * streamed.
 * @param {(request: Request) => Response | Promise<Response>} respond
 */
export function serve(respond) {
  return {
    /**
     * @param {IncomingRequest} incoming
     * @param {ResponseOutparam} out
     */
    async handle(incoming, out) {
      const request = new LazyRequest(incoming);
      await writeResponse(await respond(LazyRequest.expose(request)), request.method, out);
      request[Symbol.dispose]();
    },
  };
}

/**
 * @param {Response} response
 * @param {string} method
 * @param {ResponseOutparam} out
 */
async function writeResponse(response, method, out) {
  const reader = response.body?.getReader();
  // The engine adds `content-length`, and middleware that replaces a body copies it. So a body that is not
  // streamed is measured.
  let length = response.headers.get('content-length');
  const readAhead = reader && length !== null ? [await reader.read(), await reader.read()] : [];
  const isMeasured = reader ? readAhead[1]?.done : length !== null;
  if (isMeasured && method !== 'HEAD' && response.status !== 304) length = `${readAhead[0]?.value?.length ?? 0}`;
  const fields = new Fields();
  response.headers.forEach((value, name) => {
    if (CONNECTION_HEADERS.has(name)) return;
    fields.append(name, encodeHeaderValue(name === 'content-length' ? `${length}` : value));
  });
  const outgoing = new OutgoingResponse(fields);
  if (response.status !== 200) outgoing.setStatusCode(response.status);
  const body = outgoing.body();
  ResponseOutparam.set(out, { tag: 'ok', val: outgoing });
  // The response to HEAD has no body, and the stream closes when the client has all that it wants.
  let isWanted = reader !== undefined;
  if (reader) {
    const stream = body.write();
    while (isWanted) {
      const chunk = readAhead.shift() ?? (await reader.read());
      if (chunk.done) break;
      isWanted = writeAll(stream, chunk.value);
      if (!isWanted) await reader.cancel();
    }
    stream[Symbol.dispose]();
  }
  try {
    OutgoingBody.finish(body, undefined);
  } catch (error) {
    if (isWanted) throw error;
  }
}

/**
 * Encodes each character as one byte. The native encoder is much faster, and gives the same bytes for ASCII.
 * @param {string} value
 */
function encodeHeaderValue(value) {
  const bytes = UTF8.encode(value);
  return bytes.length === value.length ? bytes : Uint8Array.from(value, (letter) => letter.charCodeAt(0));
}
