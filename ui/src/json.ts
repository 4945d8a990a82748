// Parses the node's responses. Escaping here covers every view, including tooltips and the page title.

/** Parses JSON, and escapes the characters with which a string could reorder the text around it. */
export function parseJson<T>(json: string): T {
  return JSON.parse(json, (_, value) => (typeof value === "string" ? escapeBidi(value) : value)) as T;
}

function escapeBidi(text: string): string {
  return text.replace(/\p{Bidi_Control}/gu, (control) => `\\u{${control.charCodeAt(0).toString(16)}}`);
}
