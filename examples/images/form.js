// Parses multipart forms with files, which the engine's own `formData` corrupts.

/**
 * Returns the fields of a form. For a file field, `file` is the file name.
 * @param {Request} request
 */
export async function readForm(request) {
  const boundary = /boundary="?([^";]+)/.exec(request.headers.get('content-type') ?? '')?.[1];
  if (!boundary) throw new Error('this is no form: send multipart/form-data');
  const bytes = new Uint8Array(await request.arrayBuffer());
  const fields = [];
  for (let begin = find(bytes, `--${boundary}`, 0); begin >= 0; ) {
    const end = find(bytes, `\r\n--${boundary}`, begin);
    const headEnd = find(bytes, '\r\n\r\n', begin);
    if (end < 0 || headEnd < 0) break;
    const head = new TextDecoder().decode(bytes.subarray(begin, headEnd));
    const value = bytes.slice(headEnd + 4, end);
    fields.push({ name: parameter(head, 'name'), file: parameter(head, 'filename'), value });
    begin = end + 2;
  }
  return fields;
}

/**
 * Returns the offset of `text` in `bytes`, or -1 if it is not found.
 * @param {Uint8Array} bytes
 * @param {string} text
 * @param {number} from
 */
function find(bytes, text, from) {
  const wanted = new TextEncoder().encode(text);
  let at = bytes.indexOf(wanted[0], from);
  while (at >= 0 && !wanted.every((byte, i) => bytes[at + i] === byte)) at = bytes.indexOf(wanted[0], at + 1);
  return at;
}

/**
 * @param {string} head
 * @param {string} name
 */
function parameter(head, name) {
  const value = new RegExp(`; ${name}="([^"]*)"`).exec(head)?.[1];
  // Browsers escape these characters inside quoted values.
  return value?.replace(/%(22|0D|0A)/g, (encoded) => decodeURIComponent(encoded));
}
