import assert from "node:assert/strict";
import { test } from "node:test";
import { siteRows } from "../src/sites";

test("a site out of reach comes first, with its version and its newest mirror", () => {
  const mirror = { site: "ship", name: "shared:prices", current: true, inSync: false };
  const [ship, cloud] = siteRows(
    {
      sites: [
        { name: "cloud", inReach: true, lastContactMs: 7_200_000 },
        { name: "ship", inReach: false, lastContactMs: 0 },
      ],
      workloads: [{ site: "ship", template: "till", dataOnly: false, version: "1.0", current: false }],
      mirrors: [
        { ...mirror, asOfMs: 3_600_000 },
        { ...mirror, asOfMs: null },
      ],
    },
    7_200_000,
  );
  assert.match(ship?.contact ?? "", /^last contact 2 ?h/);
  assert.match(
    ship?.details.join("; ") ?? "",
    /^till 1.0, update pending; mirror of shared:prices: as of (1 ?h|60 ?m)/,
  );
  assert.deepEqual([cloud?.contact, cloud?.details], ["in reach", []]);
});
