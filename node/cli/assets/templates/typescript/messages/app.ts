// A handler of messages.

/** Handles a message, and returns a line for the log. After an exception, the message is delivered again. */
export async function handle(topic: string, body: Uint8Array): Promise<string> {
  return `Received on ${topic}: ${new TextDecoder().decode(body)}`;
}
