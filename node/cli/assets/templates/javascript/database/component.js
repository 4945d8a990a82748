// Connects the application to `wasi:http` and `spin:sqlite`.

// First, because it replaces globals such as `fetch`, to which other modules may keep references.
import './runtime/index.js';
import { Connection } from 'spin:sqlite/sqlite@3.0.0';
import { Kysely } from 'kysely';
import { app } from './app.js';
import { sqliteDialect } from './runtime/kysely/sqlite.js';
import { serve } from './runtime/serve.js';

/**
 * The database that the manifest names `default`. The first statement opens it.
 * @type {Kysely<import('./app.js').Tables>}
 */
const db = new Kysely({ dialect: sqliteDialect(() => Connection.open('default')) });

export const incomingHandler = serve((request) => app.fetch(request, { db }));
