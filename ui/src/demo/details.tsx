// The dashboard's lists and detail pages, embedded in the demo page.

import type { ComponentChildren } from "preact";
import type { MeshState } from "../mesh-state";
import { EventSection } from "../views/events";
import { NodePage } from "../views/node";
import { Nodes } from "../views/nodes";
import { WorkloadPage } from "../views/workload";
import type { DemoState } from "./state";
import { Timeline } from "./timeline";
import { Workloads } from "./workloads";

interface Props {
  mesh: MeshState;
  state: DemoState;
  /** The timeline of passes. */
  passes: ComponentChildren;
  clock: number;
  segments: string[];
}

export function Details({ mesh, state, passes, clock, segments: [kind, name] }: Props) {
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
      {passes}
      <Workloads mesh={mesh} />
      <Nodes mesh={mesh} clock={clock} />
      <EventSection mesh={mesh} clock={clock} />
    </>
  );
}
