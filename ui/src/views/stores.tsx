import { formatBytes, formatList } from "../format";
import type { MeshState } from "../mesh-state";
import { StatusIcon } from "../shape";
import {
  fullest,
  groupShape,
  groupState,
  NEARLY_FULL_PERCENT,
  progress,
  usage,
  voterShape,
  voterState,
  worstFirst,
} from "../stores";
import type { GroupView, VoterView } from "../types";
import { useLimit } from "./limit";

/** Groups that the overview lists. */
const SHOWN_MAX = 5;

export function Stores({ mesh }: { mesh: MeshState }) {
  const [groups, more] = useLimit(worstFirst([...mesh.stores.values()]), SHOWN_MAX);
  if (groups.length === 0) return null;
  return (
    <section>
      <h2>Stored data</h2>
      <ul class="rows pairs">
        {groups.map((group) => (
          <li key={group.workload}>
            <a href={`#/stores/${group.workload}`} data-store={group.name} data-health={group.health}>
              <b>
                <StatusIcon shape={groupShape(group)} /> {group.name}
              </b>

              <span class="amount">
                {group.copies} of {group.wanted} copies
              </span>
              <small>
                {groupState(group)}
                {group.deleted && ", kept after deletion"}
              </small>
              <Fill group={group} />
            </a>
          </li>
        ))}
      </ul>
      {more}
    </section>
  );
}

/** The fill of the fullest store, or the total size if no store has a limit. */
function Fill({ group }: { group: GroupView }) {
  const store = fullest(group);
  if (group.stores.length === 0) return null;
  if (!store?.bytesMax)
    return <small>{formatBytes(group.stores.reduce((sum, { bytes }) => sum + bytes, 0))}</small>;
  return (
    <small class="fill">
      <meter
        max={store.bytesMax}
        high={(store.bytesMax * NEARLY_FULL_PERCENT) / 100}
        value={store.bytes}
        aria-label="Fill"
      />
      {formatBytes(store.bytes)} of {formatBytes(store.bytesMax)}
    </small>
  );
}

export function StorePage({ mesh, name }: { mesh: MeshState; name: string }) {
  const group = mesh.stores.get(name);
  return (
    <article>
      <a class="back" href="#/">
        Overview
      </a>
      <h2>{group?.name ?? name}</h2>
      {group ? <Group group={group} /> : <p class="empty">No data is stored under this name.</p>}
    </article>
  );
}

/** The data that a workload owns or uses. */
export function WorkloadData({ mesh, workload }: { mesh: MeshState; workload: string }) {
  const all = [...mesh.stores.values()];
  const groups = all.filter((group) => group.workload === workload || group.users?.includes(workload));
  return (
    <>
      {groups.map((group) => (
        <section key={group.workload}>
          <h3>Data of {group.name}</h3>
          <Group group={group} />
        </section>
      ))}
    </>
  );
}

function Group({ group }: { group: GroupView }) {
  const { voters, change, users, stores, copies, wanted } = group;
  const has = (all: VoterView[], voter: VoterView) => all.some(({ id }) => id === voter.id);
  const joining = (change?.to ?? []).filter((voter) => !has(voters, voter));
  const role = (voter: VoterView) => {
    if (!change) return "";
    return has(joining, voter) ? "joining" : has(change.to, voter) ? "" : "leaving";
  };
  return (
    <div data-shown-store={group.name}>
      <p class="detail">
        {copies} of {wanted} copies: {groupState(group)}.{users && ` Used by ${formatList(users)}.`}
      </p>
      {change && (
        <div class="rollout">
          <progress max={100} value={progress(change)} aria-label="Data copied to the new voters" />
        </div>
      )}
      <ul class="rows">
        {[...voters, ...joining].map((voter) => (
          <li key={voter.id}>
            <a href={`#/nodes/${voter.id}`}>
              <b>
                <StatusIcon shape={voterShape(voter)} /> {voter.name}
              </b>
              <span class="state">{voterState(voter)}</span>
              <span class="amount">{role(voter)}</span>
            </a>
          </li>
        ))}
      </ul>
      <dl>
        {stores.flatMap((store) => [
          <dt key={`name ${store.container} ${store.name}`}>{store.name || "Store"}</dt>,
          <dd key={`size ${store.container} ${store.name}`}>{usage(store)}</dd>,
        ])}
      </dl>
    </div>
  );
}
