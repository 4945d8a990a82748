// Connects the application to `wasi:cli`.
import { getStdin } from 'wasi:cli/stdin@0.2.12';
import { processInput } from './app.js';
import { readAll, withResource } from './streams.js';

export const run = {
  async run() {
    try {
      const input = new TextDecoder().decode(withResource(getStdin(), readAll));
      console.log(await processInput(input));
    } catch (error) {
      console.error(String(error));
      throw error;
    }
  },
};
