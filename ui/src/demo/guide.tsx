// The demo page's introduction and next steps.

import { Command } from "../views/command";

/** The commands that start a three-node mesh, deploy a service and open the dashboard. */
const COMMANDS = [
  'export PATH="$PWD/target/debug:$PATH" ORBWEAVE_DIR=/tmp/a',
  "orbweave init fleet --name a",
  "orbweave up -d --listen 127.0.0.1 --port 8080",
  "ticket=$(orbweave ticket create --uses 2)",
  'orbweave --dir /tmp/b join "$ticket" --name b -d --listen 127.0.0.1 --port 8084',
  'orbweave --dir /tmp/c join "$ticket" --name c -d --listen 127.0.0.1 --port 8088',
  "orbweave deploy -f examples/hello.yaml --wait",
  "orbweave ui",
];

export function Introduction() {
  return (
    <p class="intro">
      <strong>
        Orbweave runs WebAssembly services and jobs on a peer-to-peer mesh with no control plane.
      </strong>{" "}
      In this demo, real nodes detect ships in satellite images while machines and links fail.
    </p>
  );
}

export function NextSteps() {
  return (
    <footer class="next">
      <h2>Next: start your own mesh</h2>
      <p>
        Run these commands in the repository to start three nodes, deploy a service and open the dashboard:
      </p>
      <ol>
        {COMMANDS.map((text) => (
          <li key={text}>
            <Command text={text} />
          </li>
        ))}
      </ol>
      <p>
        The tutorial, <code>docs/start/TUTORIAL.md</code>, explains each step, then adds stored data and a
        node failure.
      </p>
    </footer>
  );
}
