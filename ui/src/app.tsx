// The dashboard: health summary, mesh canvas, and either the overview lists or a detail page.

import { type MeshSelection, scene } from "./canvas/scene";
import { MeshCanvas } from "./canvas/view";
import type { LiveStream } from "./live";
import type { MeshState } from "./mesh-state";
import { StatusIcon } from "./shape";
import { findProblems, summarize } from "./summary";
import type { Contacts, JobView, Sky } from "./types";
import { EventSection, LatestEvent } from "./views/events";
import { Header } from "./views/header";
import { JobPage, Jobs } from "./views/jobs";
import { Legend } from "./views/legend";
import { NodePage } from "./views/node";
import { Nodes } from "./views/nodes";
import { AccessDenied, Notice } from "./views/notice";
import { Passes } from "./views/passes";
import { Problems } from "./views/problems";
import { StorePage, Stores } from "./views/stores";
import { WorkloadPage } from "./views/workload";
import { Workloads } from "./views/workloads";

interface Props {
  live: LiveStream;
  sky: Sky | undefined;
  contacts: Contacts | undefined;
  jobs: JobView[];
  clock: number;
  segments: string[];
}

export function App({ live, sky, contacts, jobs, clock, segments }: Props) {
  const { mesh, connection } = live;
  if (connection.state === "refused") return <AccessDenied why={connection.why} fix={connection.fix} />;
  if (mesh.at === 0) return <Notice connection={connection} mesh={mesh} clock={clock} />;
  const [kind, name] = segments;
  const problems = findProblems(mesh, clock);
  const { tone, headline, detail } = summarize(mesh, sky, problems, clock);
  document.title = `${headline} ${mesh.status?.meshName ?? ""}`;
  const last = mesh.events.at(-1);
  const activity = {
    key: last ? `${last.atMs} ${last.text}` : "",
    nodes: last ? [last.about ?? last.node] : [],
  };
  return (
    <>
      <Header mesh={mesh} connection={connection} clock={clock} jobs={jobs} />
      <Notice connection={connection} mesh={mesh} clock={clock} />
      <main class={connection.state === "live" ? "" : "old"}>
        <section class="mesh" aria-label="The mesh">
          <h1 aria-live="polite">
            {(tone === "warning" || tone === "error") && <StatusIcon shape={tone} label={tone} />} {headline}
          </h1>
          <p class="detail">
            {detail} <LatestEvent mesh={mesh} clock={clock} />
          </p>
          <MeshCanvas
            sceneNow={() => scene(live.mesh, sky, Date.now())}
            selected={selectionFor(mesh, kind, name)}
            activity={activity}
          />
          <Legend mesh={mesh} sky={sky} clock={clock} />
        </section>
        <section class="things" aria-label={name ? `Details of ${name}` : "Overview"}>
          {kind === "workloads" && name ? (
            <WorkloadPage key={name} mesh={mesh} name={name} clock={clock} />
          ) : kind === "nodes" && name ? (
            <NodePage key={name} mesh={mesh} sky={sky} id={name} clock={clock} />
          ) : kind === "stores" && name ? (
            <StorePage mesh={mesh} name={name} />
          ) : kind === "jobs" && name ? (
            <JobPage job={jobs.find((job) => job.name === name)} name={name} clock={clock} />
          ) : (
            <>
              <Problems problems={problems} />
              {contacts && <Passes mesh={mesh} contacts={contacts} clock={clock} />}
              <Workloads mesh={mesh} clock={clock} />
              <Stores mesh={mesh} />
              <Nodes mesh={mesh} clock={clock} />
              <Jobs jobs={jobs} clock={clock} />
              <EventSection mesh={mesh} clock={clock} />
            </>
          )}
        </section>
      </main>
    </>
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
