// Displays one record, with JSON payloads pretty-printed.

import { html } from "./vendor/preact.js";
import { size } from "./format.js";

// Changes only the whitespace between tokens. Parsing and serializing the JSON could alter its numbers.
export function pretty(text) {
  try {
    if (typeof JSON.parse(text) !== "object") return text;
  } catch {
    return text;
  }
  const parts = text.match(/"(?:[^"\\]|\\.)*"|[[\]{},:]|[^\s"[\]{},:]+/g) ?? [];
  let depth = 0;
  const line = () => `\n${"  ".repeat(depth)}`;
  return parts
    .map((part, place) => {
      if (part === "{" || part === "[") {
        if ("}]".includes(parts[place + 1])) return part;
        depth += 1;
        return part + line();
      }
      if (part === "}" || part === "]") {
        if ("{[".includes(parts[place - 1])) return part;
        depth -= 1;
        return line() + part;
      }
      return part === "," ? part + line() : part === ":" ? ": " : part;
    })
    .join("");
}

export const inShort = (record) => (record.text ?? record.hex ?? "").slice(0, 300);

export function Payload({ record }) {
  const text = record.text == null ? record.hex : record.cut ? record.text : pretty(record.text);
  return html`<dl class="facts">
      ${[
        ["Key", record.key],
        ["Type", record.type],
        ["Event time", record.event_time],
        ...Object.entries(record.headers),
      ]
        .filter(([, value]) => value)
        .map(([name, value]) => html`<div key=${name}><dt>${name}</dt><dd><code>${value}</code></dd></div>`)}
    </dl>
    <pre tabindex="0" aria-label="Payload">${text}</pre>
    ${record.cut && html`<p class="aside">Truncated. Use the <code>conveyor</code> command to see all ${size(record.bytes)}.</p>`}`;
}
