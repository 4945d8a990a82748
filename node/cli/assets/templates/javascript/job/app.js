// A job that counts words.

/**
 * Returns a task's output for its input. An exception fails the task.
 * @param {string} input
 */
export async function processInput(input) {
  return `${input.match(/\S+/g)?.length ?? 0} words`;
}
