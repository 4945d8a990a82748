// Serves a function from `Request` to `Response` over `wasi:http`. Unlike the engine's `fetch` event, this
// works for any number of requests in one instance.
import { Fields, OutgoingBody, OutgoingResponse, ResponseOutparam } from 'wasi:http/types@0.2.12';
import { LazyRequest } from './request.js';
import { writeAll } from './streams.js';

/** @typedef {import('wasi:http/types@0.2.12').IncomingRequest} IncomingRequest */

/** The node manages the connection, and rejects these headers. */
const CONNECTION_HEADERS = new Set(['connection', 'keep-alive', 'transfer-encoding', 'upgrade']);
const UTF8 = new TextEncoder();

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
      await writeResponse(await respond(LazyRequest.expose(request)), out);
      request[Symbol.dispose]();
    },
  };
}

/**
 * @param {Response} response
 * @param {ResponseOutparam} out
 */
async function writeResponse(response, out) {
  const fields = new Fields();
  response.headers.forEach((value, name) => {
    if (!CONNECTION_HEADERS.has(name)) fields.append(name, encodeHeaderValue(value));
  });
  const outgoing = new OutgoingResponse(fields);
  if (response.status !== 200) outgoing.setStatusCode(response.status);
  const body = outgoing.body();
  ResponseOutparam.set(out, { tag: 'ok', val: outgoing });
  // The response to HEAD has no body, and the stream closes when the client has all that it wants.
  let isWanted = response.body !== null;
  if (response.body) {
    const stream = body.write();
    const reader = response.body.getReader();
    for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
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
