// Compares on-board detection with downlinking the whole image.

import { measures, saving } from "./compare";
import type { DemoState } from "./state";

export function PipelineComparison({ ways, speed }: { ways: DemoState["ways"]; speed: number }) {
  const times = saving(ways);
  if (ways.onBoard.images + ways.bentPipe.images === 0) return <PipelineIntro />;
  return (
    <section class="ways">
      <h2>
        {times
          ? `${times.toLocaleString("en")} times less data to send`
          : "Two pipelines from image to alert"}
      </h2>
      <p class="note">On-board detection compared with downlinking whole images.</p>
      <div class="measures">
        {measures(ways, speed).map(({ title, time, bars }) => (
          <div key={title}>
            <h3>
              {title} <small>{time}</small>
            </h3>
            <ul>
              {bars.map(({ pipeline, name, fraction, upper, text, more }) => (
                <li key={pipeline} class={pipeline}>
                  <span>{name}</span>
                  <span class="bar" aria-hidden="true">
                    {upper > 0 && <i class="most" style={{ width: `${100 * upper}%` }} />}
                    {fraction > 0 && <i style={{ width: `${100 * fraction}%` }} />}
                  </span>
                  <b>{text}</b>
                  <small>{more}</small>
                </li>
              ))}
            </ul>
          </div>
        ))}
      </div>
    </section>
  );
}

/** Describes the two pipelines until there are measurements. */
function PipelineIntro() {
  return (
    <section class="ways">
      <h2>Two pipelines from image to alert</h2>
      <dl class="plan">
        <dt class="on-board">On board</dt>
        <dd>The satellite detects the ships and downlinks only their positions.</dd>
        <dt class="bent-pipe">Whole image</dt>
        <dd>The satellite downlinks the image, and the ships are detected on the ground.</dd>
      </dl>
      <p class="note">Both wait until a ground station is in range. Measurements will appear here.</p>
    </section>
  );
}
