import assert from "node:assert/strict";
import { test } from "node:test";
import { Poller } from "../src/poller";

test("a poller reports a failure until the next success, and sends nothing while hidden", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const document = { hidden: false };
  Object.assign(globalThis, { document });
  let calls = 0;
  const source = async () => (++calls === 2 ? Promise.reject(new Error("busy")) : calls);
  const poller = new Poller(source, 1_000, () => {});
  const poll = () => poller.poll().then(() => [poller.value, poller.error]);
  assert.deepEqual(await poll(), [1, undefined]);
  assert.deepEqual(await poll(), [1, "busy"]);
  assert.deepEqual(await poll(), [3, undefined]);
  document.hidden = true;
  assert.deepEqual(await poll(), [3, undefined]);
});
