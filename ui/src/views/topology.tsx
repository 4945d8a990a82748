import { type MeshSelection, scene } from "../canvas/scene";
import { MeshCanvas } from "../canvas/view";
import type { MeshState } from "../mesh-state";
import type { Sky } from "../types";
import { Legend } from "./legend";

interface Props {
  mesh: MeshState;
  sky: Sky | undefined;
  failing: string[];
  clock: number;
  segments: string[];
}

/** The picture of the mesh, with the subject of the current page highlighted. */
export function Topology({ mesh, sky, failing, clock, segments: [kind, name] }: Props) {
  const last = mesh.events.at(-1);
  const activity = {
    key: last ? `${last.atMs} ${last.text}` : "",
    nodes: last ? [last.about ?? last.node] : [],
  };
  return (
    <section>
      <h2>Topology</h2>
      <MeshCanvas
        sceneNow={() => ({ ...scene(mesh, sky, Date.now()), failing })}
        selected={selectionFor(mesh, kind, name)}
        activity={activity}
      />
      <Legend mesh={mesh} sky={sky} clock={clock} />
    </section>
  );
}

/**
 * Returns the selection to highlight: a node, a store's voters, or a workload and the nodes of its replicas.
 */
function selectionFor(mesh: MeshState, kind: string | undefined, name: string | undefined): MeshSelection {
  const workload = kind === "workloads" ? name : undefined;
  if (kind === "nodes" && name) return { nodes: [name], workload };
  const group = kind === "stores" && name ? mesh.stores.get(name) : undefined;
  if (group) return { nodes: group.voters.map(({ id }) => id), workload };
  const holders = [...mesh.instances.values()].filter((instance) => instance.workload === workload);
  return { nodes: holders.flatMap(({ node }) => node ?? []), workload };
}
