// The list of workloads and the nodes that run them.

import { compareNames, formatList } from "../format";
import type { MeshState } from "../mesh-state";
import { instanceShape, StatusIcon } from "../shape";
import type { InstanceView, WorkloadView } from "../types";

/** Maximum number of replica icons per workload. */
const MARKS = 12;

export function Workloads({ mesh }: { mesh: MeshState }) {
  const workloads = [...mesh.workloads.values()].filter((workload) => !workload.deleted);
  const instances = new Map<string, InstanceView[]>();
  for (const instance of mesh.instances.values()) {
    instances.set(instance.workload, [...(instances.get(instance.workload) ?? []), instance]);
  }
  return (
    <section>
      <h2>Workloads</h2>
      <ul class="rows">
        {workloads
          .sort((a, b) => compareNames(a.name, b.name))
          .map((workload) => (
            <Workload
              key={workload.name}
              workload={workload}
              isStopped={mesh.stopped.has(workload.name)}
              instances={instances.get(workload.name) ?? []}
            />
          ))}
      </ul>
    </section>
  );
}

interface Props {
  workload: WorkloadView;
  instances: InstanceView[];
  isStopped: boolean;
}

function Workload({ workload, instances, isStopped }: Props) {
  const { name, running, replicas } = workload;
  const slots = [...instances].sort((a, b) => a.slot - b.slot);
  const nodes = [
    ...new Set(slots.filter(({ phase }) => phase === "Running").map(({ nodeName }) => nodeName)),
  ];
  return (
    <li>
      <a href={`#/workloads/${name}`} data-workload={name}>
        <b>{name}</b>
        <span class="marks">
          {slots.slice(0, MARKS).map((instance) => (
            <StatusIcon key={`${instance.slot} ${instance.node}`} shape={instanceShape(instance)} />
          ))}
        </span>
        <span class="amount">{isStopped ? "stopped" : `${running} of ${replicas}`}</span>
        <small>{nodes.length > 0 ? `on ${formatList(nodes)}` : "not running"}</small>
      </a>
    </li>
  );
}
