// An image store: a gallery page and one URL per image, backed by a container that all replicas share.
import { readForm } from './form.js';
import { page } from './page.js';
import * as store from './store.js';

const BASE = '/images';
const PAGE_HEADERS = {
  'content-type': 'text/html; charset=utf-8',
  // Block all scripts in the page, regardless of uploaded content.
  'content-security-policy':
    "default-src 'none'; img-src 'self'; style-src 'unsafe-inline'; form-action 'self'; frame-ancestors 'none'",
};
const PICTURE_HEADERS = {
  // Browsers must display uploads as images, never as HTML.
  'x-content-type-options': 'nosniff',
  'content-security-policy': "default-src 'none'; sandbox",
};

addEventListener('fetch', (event) => event.respondWith(answer(event.request)));

/** @param {Request} request */
async function answer(request) {
  try {
    const name = decodeURIComponent(new URL(request.url).pathname.slice(BASE.length + 1));
    const isChange = request.method !== 'GET' && request.method !== 'HEAD';
    if (isChange && request.headers.get('sec-fetch-site') === 'cross-site') {
      return text(403, 'another site may not change the pictures here');
    }
    if (name) return await picture(request, name);
    if (!isChange) return new Response(page(BASE, store.list()), { headers: PAGE_HEADERS });
    if (request.method !== 'POST') return text(405, `name the picture, as in curl -T cat.jpg HOST${BASE}/`);
    return change(await readForm(request));
  } catch (error) {
    return text(503, store.reason(error));
  }
}

/**
 * Handles a request for one image: GET returns it, PUT stores it, DELETE deletes it.
 * @param {Request} request
 * @param {string} name
 */
async function picture(request, name) {
  switch (request.method) {
    case 'GET':
    case 'HEAD': {
      const found = store.read(name);
      if (!found) return text(404, `there is no picture ${name}`);
      return new Response(found.bytes, { headers: { ...PICTURE_HEADERS, 'content-type': found.type } });
    }
    case 'PUT':
      return keep(name, new Uint8Array(await request.arrayBuffer())) ?? text(201, `${BASE}/${encodeURIComponent(name)}`);
    case 'DELETE':
      store.remove(name);
      return text(200, 'deleted');
    default:
      return text(405, 'use GET, PUT or DELETE');
  }
}

/**
 * Handles a form submitted from the page.
 * @param {Awaited<ReturnType<typeof readForm>>} fields
 */
function change(fields) {
  for (const { name, file, value } of fields) {
    if (name === 'delete') store.remove(new TextDecoder().decode(value));
    const refused = file && keep(file, value);
    if (refused) return refused;
  }
  // Redirect, so that reloading the page does not resubmit the form.
  return new Response(null, { status: 303, headers: { location: BASE } });
}

/**
 * Stores an image. Returns an error response if the data is not an image.
 * @param {string} name
 * @param {Uint8Array} bytes
 */
function keep(name, bytes) {
  if (!store.typeOf(bytes)) return text(415, `${name} is no picture that browsers show: JPEG, PNG, GIF, WebP or AVIF`);
  store.write(name, bytes);
}

/**
 * @param {number} status
 * @param {string} line
 */
function text(status, line) {
  const headers = { 'content-type': 'text/plain; charset=utf-8', 'x-content-type-options': 'nosniff' };
  return new Response(`${line}\n`, { status, headers });
}
