// A job that counts words.

/** Returns a task's output for its input. An exception fails the task. */
export async function processInput(input: string): Promise<string> {
  return `${input.match(/\S+/g)?.length ?? 0} words`;
}
