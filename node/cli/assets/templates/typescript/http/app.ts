// An HTTP service that keeps notes in a key-value store.
import { Hono } from 'hono';

/** A key-value store. */
export interface Store {
  get(key: string): Uint8Array | undefined;
  set(key: string, value: Uint8Array): void;
}

export const app = new Hono<{ Bindings: { store: Store } }>();

app.get('/', (c) => c.text('Hello, world!\n'));

app.get('/notes/:key', (c) => {
  const note = c.env.store.get(c.req.param('key'));
  return note ? c.text(new TextDecoder().decode(note)) : c.text('No such note\n', 404);
});

app.put('/notes/:key', async (c) => {
  c.env.store.set(c.req.param('key'), new Uint8Array(await c.req.arrayBuffer()));
  return c.body(null, 204);
});
