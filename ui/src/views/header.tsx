import { useEffect, useRef, useState } from "preact/hooks";
import { formatTimeOfDay } from "../format";
import type { Connection } from "../live";
import type { MeshState } from "../mesh-state";
import { navigate } from "../router";
import { search } from "../search";
import type { JobView } from "../types";

interface Props {
  mesh: MeshState;
  connection: Connection;
  clock: number;
  jobs: JobView[];
}

export function Header({ mesh, connection, clock, jobs }: Props) {
  const { status } = mesh;
  return (
    <header class="top">
      <a class="brand" href="#/" aria-label="Overview">
        <img src="/icon.svg" alt="" width="26" height="26" />
        <span>
          {status?.meshName}
          <small>as seen from {status?.name}</small>
        </span>
      </a>
      <Search mesh={mesh} jobs={jobs} />
      <p class="clock">
        <span class={`pulse ${connection.state}`}>{connection.state === "live" ? "live" : "not live"}</span>
        <time>{formatTimeOfDay(mesh.now(clock))} UTC</time>
      </p>
    </header>
  );
}

function Search({ mesh, jobs }: { mesh: MeshState; jobs: JobView[] }) {
  const [text, setText] = useState("");
  const [activeIndex, setActiveIndex] = useState(0);
  const input = useRef<HTMLInputElement>(null);
  const results = text ? search(mesh, jobs, text) : [];

  useEffect(() => {
    const slash = (event: KeyboardEvent) => {
      const isTyping = event.target instanceof HTMLInputElement;
      if (event.key !== "/" || isTyping || event.ctrlKey || event.metaKey) return;
      event.preventDefault();
      input.current?.focus();
    };
    document.addEventListener("keydown", slash);
    return () => document.removeEventListener("keydown", slash);
  }, []);

  const clear = () => {
    setText("");
    setActiveIndex(0);
  };
  const open = (href: string) => {
    navigate(href);
    clear();
    input.current?.blur();
  };
  const key = (event: KeyboardEvent) => {
    const selected = results[activeIndex];
    if (event.key === "Escape") clear();
    else if (event.key === "ArrowDown") setActiveIndex(Math.min(activeIndex + 1, results.length - 1));
    else if (event.key === "ArrowUp") setActiveIndex(Math.max(activeIndex - 1, 0));
    else if (event.key === "Enter" && selected) open(selected.href);
    else return;
    event.preventDefault();
  };

  return (
    <search class="search">
      <input
        ref={input}
        type="text"
        placeholder="Search nodes, workloads, jobs, events"
        aria-label="Search"
        role="combobox"
        aria-expanded={results.length > 0}
        aria-controls="found"
        aria-activedescendant={results.length > 0 ? `found-${activeIndex}` : undefined}
        inputMode="search"
        autocomplete="off"
        spellcheck={false}
        value={text}
        onInput={(event) => {
          setText(event.currentTarget.value);
          setActiveIndex(0);
        }}
        onKeyDown={key}
      />
      {text && (
        <div id="found" role="listbox" aria-label="Search results">
          {results.length === 0 && <p>No results for “{text}”.</p>}
          {results.map((result, i) => (
            <a
              key={`${result.kind} ${result.title} ${i}`}
              id={`found-${i}`}
              role="option"
              aria-selected={i === activeIndex}
              tabIndex={-1}
              href={`#${result.href}`}
              onClick={clear}
            >
              <small>{result.kind}</small>
              <b>{result.title}</b>
              <span>{result.text}</span>
            </a>
          ))}
        </div>
      )}
    </search>
  );
}
