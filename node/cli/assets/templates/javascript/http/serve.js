// Serves a function from `Request` to `Response` over `wasi:http`. Unlike the engine's `fetch` event, this
// works for any number of requests in one instance.
import { Fields, OutgoingBody, OutgoingResponse, ResponseOutparam } from 'wasi:http/types@0.2.12';
import { readAll, withResource, writeAll } from './streams.js';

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
      await writeResponse(await respond(withResource(incoming, readRequest)), out);
    },
  };
}

/** @param {IncomingRequest} incoming */
function readRequest(incoming) {
  const verb = incoming.method();
  const method = verb.tag === 'other' ? verb.val : verb.tag.toUpperCase();
  const scheme = incoming.scheme()?.tag === 'HTTPS' ? 'https' : 'http';
  const url = `${scheme}://${incoming.authority() ?? 'localhost'}${incoming.pathWithQuery() ?? '/'}`;
  const headers = withResource(incoming.headers(), (fields) => fields.entries()).map(decodeHeader);
  if (method === 'GET' || method === 'HEAD') return new Request(url, { method, headers });
  const body = withResource(incoming.consume(), (body) => withResource(body.stream(), readAll));
  return new Request(url, { method, headers, body });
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
  outgoing.setStatusCode(response.status);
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
 * Decodes a header, whose value has one character for each byte. Spreading the bytes is 40 times slower.
 * @param {[string, Uint8Array]} header
 * @returns {[string, string]}
 */
function decodeHeader(header) {
  return [header[0], Reflect.apply(String.fromCharCode, null, header[1])];
}

/**
 * Encodes each character as one byte. The native encoder is much faster, and gives the same bytes for ASCII.
 * @param {string} value
 */
function encodeHeaderValue(value) {
  const bytes = UTF8.encode(value);
  return bytes.length === value.length ? bytes : Uint8Array.from(value, (letter) => letter.charCodeAt(0));
}
