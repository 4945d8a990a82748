// Uses the HTTP template's lazy request in each way that must work as with the engine's own `Request`,
// and sends responses that middleware has cloned or replaced.
import { etag } from 'hono/etag';

const probes = [
  (request) => [request instanceof Request, request.headers instanceof Headers, request.method, request.url],
  // Repeated headers come last, because reading one creates the engine's request.
  ({ headers }) => ['X-One', 'x-empty', 'host', 'no', 'cookie', 'x-two'].map((name) => headers.get(name)),
  ({ headers }) => ['x-empty', 'host', 'origin', 'via', 'no'].map((name) => headers.has(name)),
  ({ headers }) => [[...headers], [...headers.keys()]],
  ({ headers }) => [...new Headers(headers)],
  ({ headers }) => [headers.get('x-one'), headers.set('x-one', 'changed'), headers.get('x-one')],
  (request) => [...new Request(request).headers],
  (request) => [...new Request('http://other/', request).headers],
  (request) => new (class extends Request { own = 1; })(request).own,
  (request) => new request.constructor(request).url,
  async (request) => [request.body, request.signal.aborted, await request.text()],
  async (request) => (await fetch(request, { method: 'DELETE' })).text(),
  async ({ url, headers }) => (await fetch(url, { method: 'DELETE', headers })).text(),
];

/** Adds the routes that run a probe on the lazy request and on the engine's, which `clone` returns. */
export function addProbes(app) {
  app.get('/probes', (c) => c.json(probes.length));
  app.get('/lazy/:index', async (c) => c.json(await probes[c.req.param('index')](c.req.raw)));
  app.get('/native/:index', async (c) => c.json(await probes[c.req.param('index')](c.req.raw.clone())));
  const replaceBody = async (c, next) => {
    await next();
    c.res = new Response(c.req.query('with') || null);
  };
  app.get('/replaced', replaceBody, (c) => c.text('original'));
  app.get('/cloned', etag(), (c) => c.text('original'));
  const kept = {};
  app.get('/keep/:kind', (c) => {
    kept[c.req.param('kind')] = c.req.param('kind') === 'clone' ? c.req.raw.clone() : c.req.raw;
    return c.text('kept');
  });
  app.get('/kept/:kind', (c) => {
    try {
      return c.text(kept[c.req.param('kind')].headers.get('x-two'));
    } catch (error) {
      return c.text(error.message);
    }
  });
  const describe = async (form) => {
    const fields = [];
    for (const [name, value] of form) {
      const isText = typeof value === 'string';
      const bytes = isText ? [] : new Uint8Array(await value.arrayBuffer());
      const isWhole = bytes.every((byte, index) => byte === index % 256);
      fields.push(isText ? `${name}=${value}` : `${name}=${value.name},${value.type},${bytes.length},${isWhole}`);
    }
    return fields.join(' ');
  };
  app.post('/form/hono', async (c) => c.text(await describe(Object.entries(await c.req.parseBody()))));
  app.post('/form/request', async (c) => c.text(await describe(await c.req.raw.formData())));
  app.post('/form/response', async (c) => {
    return c.text(await describe(await new Response(await c.req.raw.formData()).formData()));
  });
  app.delete('*', (c) => c.text(`forwarded ${c.req.header('x-one')}`));
}
