import assert from "node:assert/strict";
import { test } from "node:test";
import { parseJson } from "../src/json";

test("bidirectional controls are escaped in nested strings, and other text is unchanged", () => {
  const json = JSON.stringify([{ text: "a\u202eb\u2066\u061c\u200f" }, "שלום <b>", 1, null]);
  assert.deepEqual(parseJson(json), [{ text: "a\\u{202e}b\\u{2066}\\u{61c}\\u{200f}" }, "שלום <b>", 1, null]);
});
