// The recent log lines of a stage, newest last.

import { html, useLayoutEffect, useRef, useState } from "./vendor/preact.js";
import { ask } from "./actions.js";
import { Empty } from "./components.js";
import { exactClock } from "./format.js";
import { usePolled } from "./polling.js";

const POLL_MS = 3_000;
const TONES = { WARNING: "warn-text", ERROR: "bad-text", CRITICAL: "bad-text" };

export function Logs({ id, stage }) {
  const { data, error } = usePolled(() => ask(id, "logs", { stage }), POLL_MS, stage);
  const [filter, setFilter] = useState("");
  const [frozen, setFrozen] = useState(null);
  const list = useRef(null);
  const all = frozen ?? data?.lines ?? [];
  const lines = all.filter((one) => `${one.level} ${one.sidecar} ${one.text}`.toLowerCase().includes(filter.toLowerCase()));
  useLayoutEffect(() => {
    if (!frozen) list.current?.scrollTo(0, list.current.scrollHeight);
  }, [data, frozen, filter]);
  // Scrolling up freezes the list, because new lines would shift it.
  const scrolled = ({ target }) => target.scrollHeight - target.scrollTop - target.clientHeight > 20 && setFrozen(all);
  const missing = Object.entries(data?.unavailable ?? {}).map(([sidecar, why]) => `Lines from sidecar ${sidecar} are missing: ${why}`);
  return html`<div class="doing">
      <input name="filter" aria-label="Filter log lines" placeholder="Filter" autocomplete="off" onInput=${(event) => setFilter(event.target.value)} />
      <button class="action" aria-pressed=${!!frozen} onClick=${() => setFrozen(frozen ? null : all)}>${frozen ? "Unfreeze" : "Freeze"}</button>
    </div>
    ${[error, ...missing].filter(Boolean).map((text) => html`<p class="error" role="alert">${text}</p>`)}
    ${lines.length
      ? html`<div ref=${list} class="listing" role="log" aria-label="Log lines" tabindex="0" onScroll=${scrolled}>
          ${lines.map(
            (one) => html`<p>
              <span class="aside" title=${new Date(one.at).toLocaleString()}>${exactClock(one.at)} ${one.sidecar} </span>
              <span class=${TONES[one.level.toUpperCase()]}>${one.level}</span> ${one.text}
            </p>`,
          )}
        </div>`
      : !error && html`<${Empty}>${!data ? "Loading…" : all.length ? "No line matches the filter." : "No recent log lines."}<//>`}`;
}
