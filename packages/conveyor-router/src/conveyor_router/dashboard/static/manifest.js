// A pipeline's manifest, its recent versions, and what each version changed.

import { html, useState } from "./vendor/preact.js";
import { ask } from "./actions.js";
import { Empty } from "./components.js";
import { usePolled } from "./polling.js";

const POLL_MS = 5_000;

export function Manifest({ id }) {
  const [version, setVersion] = useState(0); // 0 follows the newest.
  const { data, error } = usePolled(() => ask(id, "manifest", { version }), POLL_MS, version);
  const failure = error && html`<p class="error" role="alert">${error}</p>`;
  if (!data) return failure || html`<${Empty}>Loading…<//>`;
  return html`<div class="doing">
      <select class="action" aria-label="Version" value=${version} onChange=${(event) => setVersion(Number(event.target.value))}>
        ${data.versions.toReversed().map(
          (one, place) => html`<option value=${place && one.version}>
            Version ${one.version}${place ? "" : " (current)"} · ${new Date(one.at * 1000).toLocaleString()}
          </option>`,
        )}
      </select>
      <span class="aside">Defaults and pauses are omitted, and secrets are masked.</span>
    </div>
    ${failure}
    ${data.previous &&
    html`<h2>Changes from version ${data.previous}</h2>
      ${data.changes.length
        ? html`<pre class="listing" aria-label="Changes">${data.changes.map(change)}</pre>`
        : html`<p>Only masked values changed.</p>`}`}
    <h2>Version ${data.version}</h2>
    <pre class="listing" aria-label="Manifest"><span>${data.text}</span></pre>`;
}

function change(line) {
  const tag = { "+": "ins", "-": "del" }[line[0]] ?? "span";
  return html`<${tag} class=${line[0] === "@" ? "aside" : ""}>${line}<//>`;
}
