// A handler of messages.

/**
 * Handles a message, and returns a line for the log. After an exception, the message is delivered again.
 * @param {string} topic
 * @param {Uint8Array} body
 */
export async function handle(topic, body) {
  return `Received on ${topic}: ${new TextDecoder().decode(body)}`;
}
