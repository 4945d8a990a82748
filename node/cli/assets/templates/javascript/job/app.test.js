// Tests the application without WebAssembly.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { processInput } from './app.js';

test('words are counted', async () => {
  assert.equal(await processInput('one two\nthree\n'), '3 words');
});
