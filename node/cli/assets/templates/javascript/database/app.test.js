// Tests the application without WebAssembly, on a database in memory.
import assert from 'node:assert/strict';
import { readdirSync, readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { test } from 'node:test';
import { Kysely, SqliteDialect } from 'kysely';
import { app } from './app.js';

async function createDatabase() {
  const { Database } = await createRequire(import.meta.url)('sql.js')();
  const memory = new Database();
  for (const file of readdirSync('migrations').sort()) {
    if (file.endsWith('.sql')) memory.exec(readFileSync(`migrations/${file}`, 'utf8'));
  }
  const prepare = (sql) => {
    const statement = memory.prepare(sql);
    const all = (parameters) => {
      const rows = [];
      for (statement.bind(parameters); statement.step(); ) rows.push(statement.getAsObject());
      return rows;
    };
    const run = (parameters) => {
      statement.run(parameters);
      const [[changes, lastInsertRowid]] = memory.exec('SELECT changes(), last_insert_rowid()')[0].values;
      return { changes, lastInsertRowid };
    };
    return { reader: statement.getColumnNames().length > 0, all, run };
  };
  return new Kysely({ dialect: new SqliteDialect({ database: { prepare, close: () => memory.close() } }) });
}

test('a note is stored', async () => {
  const env = { db: await createDatabase() };
  assert.equal((await app.request('/notes/monday', {}, env)).status, 404);
  await app.request('/notes/monday', { method: 'PUT', body: 'buy tea' }, env);
  await app.request('/notes/monday', { method: 'PUT', body: 'buy milk' }, env);
  assert.equal(await (await app.request('/notes/monday', {}, env)).text(), 'buy milk');
  assert.deepEqual(await (await app.request('/notes', {}, env)).json(), ['monday']);
});
