// Entry point of the demo page. Renders on every change, at most once per frame.

import { render } from "preact";
import { takeToken } from "../api";
import { LiveStream } from "../live";
import { Poller } from "../poller";
import { routeSegments } from "../router";
import type { Contacts, Sky } from "../types";
import { Page } from "./page";
import { DemoPoller } from "./poller";

/** Polling interval for orbits. A simulated orbit takes about 90 seconds. */
const SKY_MS = 3_000;
/** Polling interval for passes and planned work. A pass lasts about eight seconds. */
const CONTACTS_MS = 500;

let isScheduled = false;

function draw(): void {
  if (isScheduled) return;
  isScheduled = true;
  requestAnimationFrame(() => {
    isScheduled = false;
    render(
      <Page
        demo={demo}
        live={live}
        sky={sky.value}
        contacts={contacts.value}
        clock={Date.now()}
        segments={routeSegments()}
      />,
      root,
    );
  });
}

/** Fetches the orbits as soon as they are available, and renders. */
function changed(): void {
  if (!sky.value) void sky.poll();
  draw();
}

const root = document.createElement("div");
const demo = new DemoPoller(changed);
const live = new LiveStream(draw);
const sky = new Poller<Sky>("/v1/sky", SKY_MS, draw);
const contacts = new Poller<Contacts>("/v1/contacts?limit=30", CONTACTS_MS, draw);

root.id = "app";
document.body.append(root);
takeToken().then(() => {
  void demo.run();
  void live.run();
  void contacts.poll();
  void sky.poll();
});
addEventListener("hashchange", draw);
// Advance the simulated clock between responses.
setInterval(draw, 1_000);
draw();
