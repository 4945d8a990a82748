// Tests the application without WebAssembly.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { handle } from './app.js';

test('a message is described', async () => {
  assert.equal(await handle('orders.new', new TextEncoder().encode('tea')), 'Received on orders.new: tea');
});
