// Replaces the engine's parser of multipart forms, which turns each byte of a file into its decimal digits.
import { getMultipartBoundary, parseMultipart } from '@remix-run/multipart-parser';

/** The body is in memory already, so the workload's memory is the limit. */
const NO_LIMITS = { maxFileSize: Infinity, maxParts: Infinity, maxTotalSize: Infinity };

for (const prototype of [Request.prototype, Response.prototype]) {
  const nativeFormData = prototype.formData;
  prototype.formData = async function () {
    const type = this.headers.get('content-type') ?? '';
    if (!/^\s*multipart\/form-data\s*(;|$)/i.test(type)) return nativeFormData.call(this);
    const body = new Uint8Array(await this.arrayBuffer());
    try {
      return parseForm(body, getMultipartBoundary(type));
    } catch (cause) {
      throw new TypeError(`invalid multipart form: ${/** @type {Error} */ (cause).message}`, { cause });
    }
  };
}

/**
 * @param {Uint8Array} body
 * @param {string | null} boundary
 */
function parseForm(body, boundary) {
  if (!boundary) throw new Error('the content type has no boundary');
  const form = new FormData();
  for (const part of parseMultipart(body, { boundary, ...NO_LIMITS })) {
    if (part.name === undefined) throw new Error('a field has no name');
    const [name, fileName] = [unescapeName(part.name), part.filename];
    if (fileName === undefined) {
      form.append(name, new TextDecoder('utf-8', { ignoreBOM: true }).decode(part.bytes));
    } else {
      const type = part.headers['content-type'] ?? 'text/plain';
      form.append(name, new File([part.arrayBuffer], unescapeName(fileName), { type }));
    }
  }
  return form;
}

/**
 * Browsers escape only quotes and line breaks.
 * @param {string} name
 */
function unescapeName(name) {
  return name.replace(/%(22|0D|0A)/g, (escaped) => decodeURIComponent(escaped));
}
