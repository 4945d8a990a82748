// An HTTP service that keeps notes in an SQLite database.
import { Hono } from 'hono';
import type { Kysely } from 'kysely';

/** The tables that the files in `migrations` create. */
export interface Tables {
  notes: { title: string; body: string };
}

export const app = new Hono<{ Bindings: { db: Kysely<Tables> } }>();

app.get('/', (c) => c.text('Hello, world!\n'));

app.get('/notes', async (c) => {
  const notes = await c.env.db.selectFrom('notes').select('title').orderBy('title').execute();
  return c.json(notes.map((note) => note.title));
});

app.get('/notes/:title', async (c) => {
  const title = c.req.param('title');
  const note = await c.env.db.selectFrom('notes').select('body').where('title', '=', title).executeTakeFirst();
  return note ? c.text(note.body) : c.text('No such note\n', 404);
});

app.put('/notes/:title', async (c) => {
  const body = await c.req.text();
  await c.env.db
    .insertInto('notes')
    .values({ title: c.req.param('title'), body })
    .onConflict((conflict) => conflict.doUpdateSet({ body }))
    .execute();
  return c.body(null, 204);
});
