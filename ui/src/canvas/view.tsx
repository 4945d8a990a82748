// The mesh canvas component, with a text alternative for screen readers.

import { useEffect, useRef } from "preact/hooks";
import { feature, mesh as topologyMesh } from "topojson-client";
import type { GeometryCollection, Topology } from "topojson-specification";
import { formatCount } from "../format";
import { navigate } from "../router";
import { CanvasController } from "./controller";
import type { World } from "./globe";
import type { MeshSelection, Scene } from "./scene";

interface Props {
  sceneNow: () => Scene;
  selected: MeshSelection;
  /** The latest event, and the nodes that it concerns. */
  activity: { key: string; nodes: string[] };
  /** The node to rotate the globe to. */
  focusedNode?: string | undefined;
}

export function MeshCanvas({ sceneNow, selected, activity, focusedNode }: Props) {
  const canvas = useRef<HTMLCanvasElement>(null);
  const stage = useRef<CanvasController>(undefined);
  const latestScene = useRef(sceneNow);
  latestScene.current = sceneNow;
  const scene = sceneNow();
  const needsWorld = scene.mode !== "graph";

  useEffect(() => {
    if (!canvas.current) return;
    const controller = new CanvasController(
      canvas.current,
      () => latestScene.current(),
      (id) => navigate(`/nodes/${id}`),
    );
    stage.current = controller;
    return () => controller.end();
  }, []);
  useEffect(() => {
    if (needsWorld) world().then((land) => stage.current?.setWorld(land));
  }, [needsWorld]);
  useEffect(() => stage.current?.setSelection(selected), [selected.nodes.join(), selected.workload]);
  useEffect(() => {
    for (const node of activity.nodes) stage.current?.showActivity(node);
  }, [activity.key]);
  useEffect(() => stage.current?.focusNode(focusedNode), [focusedNode]);

  const unlocated = needsWorld ? scene.markers.filter((marker) => !marker.position) : [];
  return (
    <figure class="picture">
      <canvas ref={canvas} tabIndex={0} role="img" aria-label={describeScene(scene)} />
      {unlocated.length > 0 && (
        <figcaption>
          No location:{" "}
          {unlocated.slice(0, 12).map((marker) => (
            <a key={marker.id} href={`#/nodes/${marker.id}`}>
              {marker.name}
            </a>
          ))}
          {unlocated.length > 12 && ` and ${unlocated.length - 12} more`}
        </figcaption>
      )}
    </figure>
  );
}

function describeScene({ mode, markers, contacts }: Scene): string {
  const kind = { globe: "Globe", map: "Map", graph: "Graph" }[mode];
  const contactText = contacts.length > 0 ? `, ${formatCount(contacts.length, "contact")} open` : "";
  const keys = mode === "globe" ? ". Arrow keys rotate it; plus and minus zoom." : ".";
  return `${kind} of ${formatCount(markers.length, "node")}${contactText}${keys} The lists on this page contain the same information.`;
}

/** Fetches land and borders from the node. */
async function world(): Promise<World> {
  const response = await fetch("/world.json");
  const topology = (await response.json()) as Topology<{
    land: GeometryCollection;
    countries: GeometryCollection;
  }>;
  const { land, countries } = topology.objects;
  return { land: feature(topology, land), borders: topologyMesh(topology, countries, (a, b) => a !== b) };
}
