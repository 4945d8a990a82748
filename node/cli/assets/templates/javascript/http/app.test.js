// Tests the application without WebAssembly.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { app } from './app.js';

test('a note is stored', async () => {
  const env = { store: new Map() };
  assert.equal((await app.request('/notes/monday', {}, env)).status, 404);
  await app.request('/notes/monday', { method: 'PUT', body: 'buy milk' }, env);
  assert.equal(await (await app.request('/notes/monday', {}, env)).text(), 'buy milk');
});
