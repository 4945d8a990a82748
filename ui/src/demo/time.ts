// Converts node time to the demo's faster simulated time.

import type { Contacts, Sky } from "../types";

/** One instant on both clocks, and the speed of simulated time. */
export interface SimClock {
  nodeMs: number;
  skyMs: number;
  speed: number;
}

export function simTime(clock: SimClock, nodeMs: number): number {
  return clock.skyMs + clock.speed * (nodeMs - clock.nodeMs);
}

/** Converts orbits and passes from node time to simulated time, in which orbital periods are realistic. */
export function toSimTime(sky: Sky, clock: SimClock): Sky {
  const at = (nodeMs: number) => simTime(clock, nodeMs);
  return {
    ...sky,
    atMs: at(sky.atMs),
    orbits: sky.orbits.map((orbit) => ({
      ...orbit,
      periodMs: orbit.periodMs * clock.speed,
      beginsMs: at(orbit.beginsMs),
      stepMs: orbit.stepMs * clock.speed,
    })),
    passes: sky.passes.map((pass) => ({ ...pass, beginsMs: at(pass.beginsMs), endsMs: at(pass.endsMs) })),
  };
}

/** Converts passes and planned work from node time to simulated time. */
export function contactsInSimTime(contacts: Contacts, clock: SimClock): Contacts {
  const at = (nodeMs: number) => simTime(clock, nodeMs);
  return {
    ...contacts,
    atMs: at(contacts.atMs),
    passes: contacts.passes.map((pass) => ({
      ...pass,
      beginsMs: at(pass.beginsMs),
      endsMs: at(pass.endsMs),
    })),
    work: contacts.work.map(({ deadlineMs, startsMs, resultMs, ...batch }) => ({
      ...batch,
      deadlineMs: at(deadlineMs),
      startsMs: startsMs && at(startsMs),
      resultMs: resultMs && at(resultMs),
    })),
  };
}
