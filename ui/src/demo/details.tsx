// The dashboard's lists and detail pages, embedded in the demo page.

import type { MeshState } from "../mesh-state";
import type { Sky } from "../types";
import { EventSection } from "../views/events";
import { NodePage } from "../views/node";
import { Nodes } from "../views/nodes";
import { Passes } from "../views/passes";
import { WorkloadPage } from "../views/workload";
import { Workloads } from "../views/workloads";
import type { DemoState } from "./state";
import { Timeline } from "./timeline";

interface Props {
  mesh: MeshState;
  state: DemoState;
  /** In simulated time, like `skyClock`. */
  sky: Sky | undefined;
  skyClock: number;
  clock: number;
  segments: string[];
}

export function Details({ mesh, state, sky, skyClock, clock, segments: [kind, name] }: Props) {
  if (kind === "workloads" && name) {
    return <WorkloadPage key={name} mesh={mesh} name={name} clock={clock} />;
  }
  if (kind === "nodes" && name) {
    return <NodePage key={name} mesh={mesh} sky={undefined} id={name} clock={clock} />;
  }
  return (
    <>
      <a class="back" href="#/">
        Overview
      </a>
      <Timeline log={state.log} />
      {sky && <Passes mesh={mesh} sky={sky} clock={skyClock} />}
      <Workloads mesh={mesh} clock={clock} />
      <Nodes mesh={mesh} clock={clock} />
      <EventSection mesh={mesh} clock={clock} />
    </>
  );
}
