// Connects the application to `wasmcloud:messaging`.
import { handle } from './app.js';

export const handler = {
  /** @param {import('wasmcloud:messaging/types@0.2.0').BrokerMessage} message */
  async handleMessage(message) {
    try {
      console.log(await handle(message.subject, message.body));
    } catch (error) {
      // A thrown string becomes the error of the result.
      throw String(error);
    }
  },
};
