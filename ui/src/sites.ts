// Sites, with their last contact, their versions and the age of their mirrors.

import { compareNames, formatAge } from "./format";
import type { MirrorView, SiteView, SiteWorkloadView } from "./types";

export interface Fleet {
  sites: SiteView[];
  workloads: SiteWorkloadView[];
  mirrors: MirrorView[];
}

export interface SiteRow {
  name: string;
  inReach: boolean;
  contact: string;
  details: string[];
}

/** A mesh of one zone has no workloads in other sites, and no mirrors. */
export async function loadFleet(get: <T>(path: string) => Promise<T>): Promise<Fleet> {
  const sites = await get<SiteView[]>("/v1/sites");
  if (sites.length < 2) return { sites: [], workloads: [], mirrors: [] };
  const [workloads, mirrors] = await Promise.all([
    get<SiteWorkloadView[]>("/v1/site-workloads"),
    get<MirrorView[]>("/v1/mirrors"),
  ]);
  return { sites, workloads, mirrors };
}

/** Returns one row per site, those out of reach first. A site's newest copy stands for its mirror of a store. */
export function siteRows({ sites, workloads, mirrors }: Fleet, now: number): SiteRow[] {
  const details = new Map(sites.map(({ name }) => [name, new Map<string, string>()]));
  for (const { site, template, version, current, dataOnly } of workloads) {
    const state = version === null ? "starting" : current ? version : `${version}, update pending`;
    if (!dataOnly) details.get(site)?.set(template, `${template} ${state}`);
  }
  const rank = ({ inSync, asOfMs }: MirrorView) => (inSync ? Number.MAX_SAFE_INTEGER : (asOfMs ?? 0));
  const oldestFirst = mirrors.filter(({ current }) => current).sort((a, b) => rank(a) - rank(b));
  for (const { site, name, inSync, asOfMs } of oldestFirst) {
    const age = asOfMs === null ? "first copy" : inSync ? "in sync" : `as of ${formatAge(now - asOfMs)}`;
    details.get(site)?.set(`mirror ${name}`, `mirror of ${name}: ${age}`);
  }
  const row = ({ name, inReach, lastContactMs }: SiteView): SiteRow => ({
    name,
    inReach,
    contact: inReach
      ? "in reach"
      : lastContactMs === null
        ? "out of reach"
        : `last contact ${formatAge(now - lastContactMs)}`,
    details: [...(details.get(name)?.values() ?? [])],
  });
  return sites.map(row).sort((a, b) => Number(a.inReach) - Number(b.inReach) || compareNames(a.name, b.name));
}
