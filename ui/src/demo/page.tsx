// The demo page: introduction, caption, globe, results and next steps.

import { useEffect, useRef } from "preact/hooks";
import { MeshCanvas } from "../canvas/view";
import { formatDuration } from "../format";
import type { LiveStream } from "../live";
import { StatusIcon } from "../shape";
import type { Contacts, Sky } from "../types";
import { Passes } from "../views/passes";
import { Actions } from "./actions";
import { Details } from "./details";
import { Fleet } from "./fleet";
import { demoScene } from "./globe";
import { Guarantees } from "./guarantees";
import { Introduction, NextSteps } from "./guide";
import { DemoHeader } from "./header";
import { LastPhoto } from "./photo";
import { PipelineComparison } from "./pipelines";
import type { DemoPoller } from "./poller";
import type { DemoState } from "./state";
import { contactsInSimTime, simTime } from "./time";
import { Timeline } from "./timeline";

/** Number of log lines shown beside the globe. */
const RECENT_LINES = 4;

interface Props {
  demo: DemoPoller;
  live: LiveStream;
  sky: Sky | undefined;
  contacts: Contacts | undefined;
  clock: number;
  segments: string[];
}

export function Page({ demo, live, sky, contacts, clock, segments }: Props) {
  const { state, accessError } = demo;
  const sidePanel = useRef<HTMLElement>(null);
  const route = segments.join("/");
  useEffect(() => {
    // On a phone, the details are below the globe.
    if (route) sidePanel.current?.scrollIntoView();
  }, [route]);
  if (accessError)
    return <MessagePage title="This page cannot be opened." text={`Access was denied: ${accessError}.`} />;
  const staleMs = demo.staleMs(clock);
  if (!state) {
    return staleMs === undefined ? (
      <MessagePage title="Connecting to the demo…" text="" />
    ) : (
      <MessagePage title="The demo is not responding." text="Retrying." />
    );
  }
  const { mesh } = live;
  const skyClock = {
    nodeMs: mesh.now(demo.lastResponseAt),
    skyMs: state.clock.skyMs,
    speed: state.clock.speed,
  };
  // Freeze the simulated time while the state is stale.
  const at = staleMs === undefined ? clock : demo.lastResponseAt;
  const now = simTime(skyClock, mesh.now(at));
  const { phase, headline, detail, latest } = state;
  const faulty = faultyNode(state);
  const imagingNode = state.nodes.find(({ name }) => name === latest?.satellite)?.id;
  const [kind, name] = segments;
  const routeNode = kind === "nodes" ? name : undefined;
  const selected = routeNode ?? imagingNode;
  const passes = contacts && (
    <Passes
      mesh={mesh}
      contacts={contactsInSimTime(contacts, skyClock)}
      clock={now - mesh.clockOffsetMs}
      hasNoJobPages
    />
  );
  document.title = `${headline}: Orbweave`;
  return (
    <>
      <DemoHeader state={state} skyMs={now} isLive={staleMs === undefined} />
      {staleMs !== undefined && <StaleNotice phase={phase} staleMs={staleMs} />}
      <Introduction />
      <main class={staleMs === undefined || phase === "over" ? "" : "old"}>
        <section class="mesh" aria-label="Current phase">
          <h1 aria-live="polite">
            {faulty && <StatusIcon shape={faulty.state === "dead" ? "error" : "warning"} />} {headline}
          </h1>
          <p class="detail">{detail}</p>
          <MeshCanvas
            sceneNow={() =>
              demoScene(mesh, sky, skyClock, state.nodes, staleMs === undefined ? Date.now() : at)
            }
            selected={{ nodes: selected ? [selected] : [], workload: undefined }}
            activity={{ key: latest?.id ?? "", nodes: imagingNode ? [imagingNode] : [] }}
            focusedNode={routeNode ?? faulty?.id}
          />
          <p class="legend">
            <span>
              <i class="line contact" /> in contact with a station
            </span>
            <span>
              <i class="eye" /> took the latest image
            </span>
          </p>
          <Guarantees promises={state.promises} pipeline={state.ways.onBoard} />
        </section>
        <section class="things" ref={sidePanel} aria-label={segments.length > 0 ? "Details" : "Results"}>
          {segments.length > 0 ? (
            <Details mesh={mesh} state={state} passes={passes} clock={clock} segments={segments} />
          ) : (
            <>
              {phase === "urgent-job" ? (
                passes
              ) : (
                <>
                  {latest ? <LastPhoto photo={latest} /> : <Fleet nodes={state.nodes} />}
                  <PipelineComparison ways={state.ways} speed={state.clock.speed} />
                </>
              )}
              {staleMs === undefined && state.actions.some((action) => action.state !== "unavailable") && (
                <Actions actions={state.actions} isOver={phase === "over"} done={() => void demo.poll()} />
              )}
              <a class="link" href="#/details">
                All details: workloads, nodes, events →
              </a>
              <div class="lately">
                <Timeline log={state.log.slice(-RECENT_LINES)} />
              </div>
            </>
          )}
        </section>
      </main>
      <NextSteps />
    </>
  );
}

/** The tier of the node that fails in each phase. */
const FAULT_TIERS: Record<string, string> = {
  "urgent-job": "ground",
  "station-lost": "ground",
  "satellite-dead": "satellite",
  "cloud-cut-off": "cloud",
};

/** Returns the node affected by the current phase's fault. */
function faultyNode({ phase, nodes }: DemoState) {
  return nodes.find(
    ({ tier, state }) => tier === FAULT_TIERS[phase] && (state === "dead" || state === "cut-off"),
  );
}

function StaleNotice({ phase, staleMs }: { phase: string; staleMs: number }) {
  if (phase === "over") {
    return (
      <p class="notice quiet" role="status">
        The demo has ended; this is its final state. To run it again: <code>orbweave demo</code>
      </p>
    );
  }
  return (
    <p class="notice" role="alert">
      <strong>The demo is not responding.</strong> The data shown is {formatDuration(staleMs)} old. Retrying.
      If the demo was restarted, open the URL that it printed.
    </p>
  );
}

function MessagePage({ title, text }: { title: string; text: string }) {
  return (
    <main class="refusal">
      <h1>{title}</h1>
      {text && (
        <p role="alert">
          {text} Use the URL printed by <code>orbweave demo</code>.
        </p>
      )}
    </main>
  );
}
