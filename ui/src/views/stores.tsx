import { formatList } from "../format";
import type { MeshState } from "../mesh-state";
import { StatusIcon } from "../shape";
import { groupShape, groupState, progress, usage, voterShape, voterState, worstFirst } from "../stores";
import type { GroupView, VoterView } from "../types";

/** Groups that the overview lists. */
const SHOWN_MAX = 50;

export function Stores({ mesh }: { mesh: MeshState }) {
  const groups = worstFirst([...mesh.stores.values()]);
  if (groups.length === 0) return null;
  return (
    <section>
      <h2>Stored data</h2>
      <ul class="rows">
        {groups.slice(0, SHOWN_MAX).map((group) => (
          <li key={group.workload}>
            <a href={`#/stores/${group.workload}`} data-store={group.name} data-health={group.health}>
              <b>
                <StatusIcon shape={groupShape(group)} /> {group.name}
              </b>
              <span class="state">{groupState(group)}</span>
              <span class="amount">
                {group.copies} of {group.wanted}
              </span>
              <small>
                {group.deleted && "kept after deletion, "}on{" "}
                {formatList(group.voters.map(({ name }) => name))}
              </small>
            </a>
          </li>
        ))}
      </ul>
      {groups.length > SHOWN_MAX && <p class="more">and {groups.length - SHOWN_MAX} more</p>}
    </section>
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
