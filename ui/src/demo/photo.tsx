// The latest satellite image, with the ships detected on board.

import { useEffect, useRef, useState } from "preact/hooks";
import { request } from "../api";
import { formatCount } from "../format";
import type { Box, Photo } from "./state";

/** Padding in image pixels, so that a bounding box does not cover its ship. */
const MARGIN = 7;
/** Number of close-ups, and their size in image pixels. */
const CLOSE_UPS = 3;
const CLOSE_UP_PX = 48;

const STEPS: [Photo["state"], string][] = [
  ["found", "Detected on board"],
  ["waiting", "Waiting for a station"],
  ["arrived", "Alert delivered"],
];

export function LastPhoto({ photo: last }: { photo: Photo }) {
  const { photo, image } = useImage(last);
  const { satellite, ships, width, height, boxes, state } = photo;
  const reached = STEPS.findIndex(([step]) => step === state);
  return (
    <section class="photo">
      <h2>
        {satellite} found {ships === 0 ? "no ships" : formatCount(ships, "ship")}
      </h2>
      <div class="shots">
        <figure class="whole" style={{ aspectRatio: `${width} / ${height}` }}>
          <Crop image={image} part={[0, 0, width, height]} />
          <svg
            viewBox={`0 0 ${width} ${height}`}
            role="img"
            aria-label={`Sea with ${formatCount(ships, "ship")}`}
          >
            {boxes.map(([x, y, w, h]) => (
              <rect
                key={`${x} ${y}`}
                x={x - MARGIN}
                y={y - MARGIN}
                width={w + 2 * MARGIN}
                height={h + 2 * MARGIN}
                rx="3"
              />
            ))}
          </svg>
        </figure>
        <div class="near" aria-hidden="true">
          {boxes.slice(0, CLOSE_UPS).map((box) => (
            <Crop key={box.join()} image={image} part={closeUpBox(box)} />
          ))}
        </div>
        <ol class="steps">
          {STEPS.map(([step, label], i) => (
            <li
              key={step}
              class={i <= reached ? "reached" : ""}
              aria-current={i === reached ? "step" : undefined}
            >
              {label}
            </li>
          ))}
        </ol>
      </div>
      <p class="note">A Landsat 7 scene, in which small clouds stand in for ships.</p>
    </section>
  );
}

function closeUpBox([x, y, w, h]: Box): Box {
  return [x + w / 2 - CLOSE_UP_PX / 2, y + h / 2 - CLOSE_UP_PX / 2, CLOSE_UP_PX, CLOSE_UP_PX];
}

/**
 * A crop of the image. Uses a canvas because the content security policy allows only same-origin image URLs.
 */
function Crop({ image, part }: { image: ImageBitmap | undefined; part: Box }) {
  const canvas = useRef<HTMLCanvasElement>(null);
  const [x, y, width, height] = part;
  useEffect(() => {
    const ctx = canvas.current?.getContext("2d");
    if (!ctx || !image) return;
    ctx.clearRect(0, 0, width, height);
    ctx.drawImage(image, x, y, width, height, 0, 0, width, height);
  }, [image, x, y, width, height]);
  return <canvas ref={canvas} width={width} height={height} />;
}

interface LoadedPhoto {
  photo: Photo;
  /** Undefined if not loaded; the bounding boxes are still shown. */
  image: ImageBitmap | undefined;
}

/** Loads the photo's image. Returns the previous photo until loading finishes. */
function useImage(last: Photo): LoadedPhoto {
  const [shown, setShown] = useState<LoadedPhoto>({ photo: last, image: undefined });
  useEffect(() => {
    const controller = new AbortController();
    const show = (image?: ImageBitmap) => controller.signal.aborted || setShown({ photo: last, image });
    request(`/demo/images/${encodeURIComponent(last.id)}`, { signal: controller.signal })
      .then((response) => response.blob())
      .then(createImageBitmap)
      .then(show, () => show());
    return () => controller.abort();
  }, [last.id]);
  useEffect(() => () => shown.image?.close(), [shown.image]);
  // Keep the delivery state current.
  return shown.photo.id === last.id ? { ...shown, photo: last } : shown;
}
