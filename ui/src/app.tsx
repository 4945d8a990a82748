// The page: how the mesh is, its picture, and what there is in it, or all about one thing.

import type { Live } from "./live";
import type { Picture } from "./picture";
import { Mark } from "./shape";
import { type Chosen, scene } from "./stage/scene";
import { MeshPicture } from "./stage/view";
import { concerns, story } from "./story";
import type { JobView, Sky } from "./types";
import { Concerns } from "./views/concerns";
import { Happened, Last } from "./views/events";
import { Header } from "./views/header";
import { JobPage, Jobs } from "./views/jobs";
import { Legend } from "./views/legend";
import { NodePage } from "./views/node";
import { Nodes } from "./views/nodes";
import { Notice, Refusal } from "./views/notice";
import { Passes } from "./views/passes";
import { StorePage, Stores } from "./views/stores";
import { WorkloadPage } from "./views/workload";
import { Workloads } from "./views/workloads";

interface Props {
  live: Live;
  sky: Sky | undefined;
  jobs: JobView[];
  clock: number;
  place: string[];
}

export function App({ live, sky, jobs, clock, place }: Props) {
  const { picture, connection } = live;
  if (connection.state === "refused") return <Refusal why={connection.why} fix={connection.fix} />;
  if (picture.at === 0) return <Notice connection={connection} picture={picture} clock={clock} />;
  const [kind, name] = place;
  const found = concerns(picture, clock);
  const { tone, headline, detail } = story(picture, sky, found, clock);
  document.title = `${headline} ${picture.status?.meshName ?? ""}`;
  const last = picture.events.at(-1);
  const stirred = {
    key: last ? `${last.atMs} ${last.text}` : "",
    nodes: last ? [last.about ?? last.node] : [],
  };
  return (
    <>
      <Header picture={picture} connection={connection} clock={clock} jobs={jobs} />
      <Notice connection={connection} picture={picture} clock={clock} />
      <main class={connection.state === "live" ? "" : "old"}>
        <section class="mesh" aria-label="The mesh">
          <h1 aria-live="polite">
            {(tone === "warning" || tone === "error") && <Mark shape={tone} says={tone} />} {headline}
          </h1>
          <p class="detail">
            {detail} <Last picture={picture} clock={clock} />
          </p>
          <MeshPicture
            sceneNow={() => scene(live.picture, sky, Date.now())}
            chosen={chosen(picture, kind, name)}
            stirred={stirred}
          />
          <Legend picture={picture} sky={sky} clock={clock} />
        </section>
        <section class="things" aria-label={name ? `About ${name}` : "What there is"}>
          {kind === "workloads" && name ? (
            <WorkloadPage key={name} picture={picture} name={name} clock={clock} />
          ) : kind === "nodes" && name ? (
            <NodePage key={name} picture={picture} sky={sky} id={name} clock={clock} />
          ) : kind === "stores" && name ? (
            <StorePage picture={picture} name={name} />
          ) : kind === "jobs" && name ? (
            <JobPage job={jobs.find((job) => job.name === name)} name={name} clock={clock} />
          ) : (
            <>
              <Concerns found={found} />
              {sky && <Passes picture={picture} sky={sky} clock={clock} />}
              <Workloads picture={picture} clock={clock} />
              <Stores picture={picture} />
              <Nodes picture={picture} clock={clock} />
              <Jobs jobs={jobs} clock={clock} />
              <Happened picture={picture} clock={clock} />
            </>
          )}
        </section>
      </main>
    </>
  );
}

/** What the page is about: a node, the voters of a store, or a workload and the nodes that hold its replicas. */
function chosen(picture: Picture, kind: string | undefined, name: string | undefined): Chosen {
  const workload = kind === "workloads" ? name : undefined;
  if (kind === "nodes" && name) return { nodes: [name], workload };
  const group = kind === "stores" && name ? picture.stores.get(name) : undefined;
  if (group) return { nodes: group.voters.map(({ id }) => id), workload };
  const holders = [...picture.instances.values()].filter((instance) => instance.workload === workload);
  return { nodes: holders.flatMap(({ node }) => node ?? []), workload };
}
