// Renders the gallery page, which contains no scripts.

const STYLE = `
  :root { color-scheme: light dark; --line: color-mix(in srgb, currentColor 18%, transparent) }
  body { font: 1rem/1.5 system-ui, sans-serif; max-width: 72rem; margin: 0 auto; padding: 2rem 1.25rem }
  header { display: flex; flex-wrap: wrap; align-items: center; gap: 1rem; justify-content: space-between }
  h1 { font-size: 1.6rem; margin: 0 }
  button { font: inherit; padding: .4rem .9rem; border: 1px solid var(--line); border-radius: .5rem; cursor: pointer }
  figcaption button { font-size: .85rem; background: none }
  .upload button { background: #2563eb; border-color: #2563eb; color: #fff }
  main { display: grid; grid-template-columns: repeat(auto-fill, minmax(15rem, 1fr)); gap: 1.25rem; margin-top: 2rem }
  figure { margin: 0; border: 1px solid var(--line); border-radius: .75rem; overflow: hidden }
  img { display: block; width: 100%; aspect-ratio: 4 / 3; object-fit: cover; background: var(--line) }
  figcaption { display: flex; gap: .75rem; align-items: center; padding: .6rem .8rem }
  figcaption div { flex: 1; min-width: 0 }
  b, small { display: block; overflow: hidden; text-overflow: ellipsis; white-space: nowrap }
  small, .empty { opacity: .65 }
`;

/** @param {string} text */
function escaped(text) {
  return text.replace(/[&<>"']/g, (character) => `&#${character.charCodeAt(0)};`);
}

/** @param {number} bytes */
function size(bytes) {
  return bytes < 1e6 ? `${Math.ceil(bytes / 1e3)} KB` : `${(bytes / 1e6).toFixed(1)} MB`;
}

/**
 * @param {string} base
 * @param {{ name: string, size: number, date: Date }[]} pictures
 */
export function page(base, pictures) {
  const figures = pictures.map((picture) => {
    const [name, address] = [escaped(picture.name), `${base}/${encodeURIComponent(picture.name)}`];
    const about = `${size(picture.size)} · ${picture.date.toISOString().slice(0, 10)}`;
    return `<figure>
  <a href="${address}"><img src="${address}" alt="${name}" loading="lazy"></a>
  <figcaption>
    <div><b title="${name}">${name}</b><small>${about}</small></div>
    <form method="post" enctype="multipart/form-data"><button name="delete" value="${name}">Delete</button></form>
  </figcaption>
</figure>`;
  });
  return `<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<title>Images</title>
<style>${STYLE}</style>
<header>
  <h1>Images</h1>
  <form class="upload" method="post" enctype="multipart/form-data">
    <input type="file" name="picture" accept="image/*" aria-label="Pictures" multiple required>
    <button>Upload</button>
  </form>
</header>
<main>
${figures.join('\n') || '<p class="empty">There are no pictures yet.</p>'}
</main>
`;
}
