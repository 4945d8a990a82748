import { useState } from "preact/hooks";

/** A shell command that is copied on click. */
export function Command({ text }: { text: string }) {
  const [isCopied, setCopied] = useState(false);
  const copy = async () => {
    await navigator.clipboard.writeText(text);
    setCopied(true);
    setTimeout(() => setCopied(false), 1_500);
  };
  return (
    <button class="command" type="button" title="Copy" onClick={copy}>
      <code>{text}</code>
      <span aria-live="polite">{isCopied ? "copied" : ""}</span>
    </button>
  );
}
