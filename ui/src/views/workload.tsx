import { useEffect, useState } from "preact/hooks";
import { get } from "../api";
import { local } from "../paths";
import type { Picture } from "../picture";
import { instanceShape, Mark } from "../shape";
import type { InstanceView, MeshEvent, RolloutView, Why } from "../types";
import { ago, count } from "../words";
import { Call } from "./change";
import { Command } from "./command";
import { Events } from "./events";
import { Logs } from "./logs";
import { DataOf } from "./stores";

export function WorkloadPage({ picture, name, clock }: { picture: Picture; name: string; clock: number }) {
  const workload = picture.workloads.get(name);
  const [asked, setAsked] = useState<number>();
  const events = picture.events.filter((event: MeshEvent) => event.workload === name);
  if (!workload || workload.deleted) {
    return (
      <article>
        <a class="back" href="#/">
          Overview
        </a>
        <h2>{name}</h2>
        <p class="empty">{workload ? "This workload was deleted." : "No workload is called so."}</p>
        <DataOf picture={picture} workload={name} />
        {events.length > 0 && <Events picture={picture} events={events} everything clock={clock} />}
      </article>
    );
  }
  const { running, replicas, version, namespace, application, generation, route, createdMs } = workload;
  const instances = [...picture.instances.values()].filter((instance) => instance.workload === name);
  const rollout = picture.rollouts.get(name);
  const stopped = picture.stopped.get(name);
  const host = route && (route.host ?? `${name}.mesh`);
  return (
    <article data-shown-workload={name}>
      <a class="back" href="#/">
        Overview
      </a>
      <h2>{name}</h2>
      <p class="detail">
        {running} of {count(replicas, "replica")} {running === 1 ? "runs" : "run"}.
      </p>
      {stopped && <p class="note">It is {stopped.reason}.</p>}
      {rollout && rollout.state !== "complete" && <Rollout rollout={rollout} replicas={replicas} />}
      <ul class="rows replicas">
        {instances
          .sort((a, b) => a.slot - b.slot)
          .map((instance) => (
            <Replica
              key={`${instance.slot} ${instance.node}`}
              instance={instance}
              isAsked={asked === instance.slot}
              ask={() => setAsked(asked === instance.slot ? undefined : instance.slot)}
            />
          ))}
      </ul>
      <dl>
        <dt>Version</dt>
        <dd>
          {version}, generation {generation}
        </dd>
        <dt>Deployed</dt>
        <dd>{ago(picture.now(clock) - createdMs)}</dd>
        {namespace !== "default" && (
          <>
            <dt>Namespace</dt>
            <dd>{namespace}</dd>
          </>
        )}
        {application && (
          <>
            <dt>Application</dt>
            <dd>{application}</dd>
          </>
        )}
        {host && (
          <>
            <dt>Answers at</dt>
            <dd>
              {host}
              {route.path}
            </dd>
          </>
        )}
      </dl>
      {host && picture.status && (
        <p>
          To ask it:{" "}
          <Command text={`curl -H 'Host: ${host}' ${local(picture.status.ports.http)}${route.path ?? ""}`} />
        </p>
      )}
      <DataOf picture={picture} workload={name} />
      {picture.mayChange && <Call workload={name} />}
      <Logs workload={name} picture={picture} />
      <h3>What happened</h3>
      <Events picture={picture} events={events} everything clock={clock} />
    </article>
  );
}

function Rollout({ rollout, replicas }: { rollout: RolloutView; replicas: number }) {
  const { state, generation, previous, settled } = rollout;
  const says = {
    progressing: `Generation ${generation} takes the place of ${previous}: ${settled} of ${replicas} replicas have settled.`,
    paused: `The change to generation ${generation} is paused: ${settled} of ${replicas} replicas have settled.`,
    complete: "",
    "rolled-back": `Generation ${generation} did not come up: replicas run generation ${previous}.`,
  }[state];
  return (
    <div class="rollout">
      <p>{says}</p>
      {state !== "rolled-back" && (
        <progress max={replicas} value={settled} aria-label="Replicas that settled" />
      )}
    </div>
  );
}

interface ReplicaProps {
  instance: InstanceView;
  isAsked: boolean;
  ask: () => void;
}

function Replica({ instance, isAsked, ask }: ReplicaProps) {
  const { workload, slot, nodeName, phase, note } = instance;
  return (
    <li>
      <button type="button" class="row" aria-expanded={isAsked} onClick={ask} data-slot={slot}>
        <b>
          <Mark shape={instanceShape(instance)} /> {workload}/{slot}
        </b>
        <span class="state">
          {phase.toLowerCase()}
          {nodeName && ` on ${nodeName}`}
        </span>
        <span class="amount link">why</span>
      </button>
      {note && <p class="note">{note}</p>}
      {isAsked && <Reasons workload={workload} slot={slot} />}
    </li>
  );
}

/** Why a replica is where it is, or nowhere. */
function Reasons({ workload, slot }: { workload: string; slot: number }) {
  const [why, setWhy] = useState<Why | string>();
  useEffect(() => {
    const ending = new AbortController();
    get<Why>(`/v1/workloads/${workload}/why?slot=${slot}`, ending.signal).then(setWhy, (error) =>
      setWhy(String(error.message)),
    );
    return () => ending.abort();
  }, [workload, slot]);
  if (!why) return <p class="note">Asking…</p>;
  if (typeof why === "string") return <p class="note">{why}</p>;
  return (
    <div class="why">
      <p>{why.answer}</p>
      <table>
        <thead>
          <tr>
            <th>Node</th>
            <th>Fits</th>
            <th class="number">Score</th>
            <th>Why</th>
          </tr>
        </thead>
        <tbody>
          {why.places.slice(0, 12).map(({ node, fits, score, text, shares = {} }) => (
            <tr key={node.id}>
              <td>{node.name}</td>
              <td>{fits ? "yes" : "no"}</td>
              <td class="number">{score?.toLocaleString("en")}</td>
              <td>
                {text}
                {Object.entries(shares).map(([term, points]) => (
                  <small key={term} title={why.terms[term]}>
                    {" "}
                    {term} {points > 0 && "+"}
                    {points.toLocaleString("en")}
                  </small>
                ))}
              </td>
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}
