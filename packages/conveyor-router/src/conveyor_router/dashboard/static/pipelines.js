// The list of pipelines, sorted so that those with problems come first.

import { html, useState } from "./vendor/preact.js";
import { Empty, Search, State, Table, Title, useSearch } from "./components.js";
import { isCurrent, itemsOf } from "./stream.js";
import { ago, count, lowerBound, rate, severity } from "./format.js";

export const pathOf = (id) => `#/pipelines/${id.split("/").map(encodeURIComponent).join("/")}`;

let kept = ""; // The selected state filter survives navigation.

export function Pipelines({ seen }) {
  const search = useSearch("pipelines");
  const [state, setState] = useState(kept);
  const pick = (next) => setState((kept = next === state ? "" : next));
  const all = itemsOf(seen.items, "pipeline").map(([, row]) => row);
  const found = all.filter((row) => search.matches(row.name, row.state, row.says));
  const states = Map.groupBy
    ? Map.groupBy(found, (row) => row.state)
    : found.reduce((map, row) => map.set(row.state, [...(map.get(row.state) ?? []), row]), new Map());
  const picked = states.has(state) ? states.get(state) : found;
  const rows = [...picked].sort(
    (a, b) => severity(a.state) - severity(b.state) || a.name.localeCompare(b.name),
  );
  return html`<header class="page-head">
      <${Title}>Pipelines<//>
      <${Search} search=${search} label="Search pipelines" />
    </header>
    ${all.length > 0 &&
    html`<div class="filters" role="group" aria-label="Filter by state">
      ${[...states.keys()]
        .sort((a, b) => severity(a) - severity(b))
        .map(
          (one) => html`<button aria-pressed=${one === state} onClick=${() => pick(one)}>
            <${State} of=${one} /><span class="amount">${states.get(one).length}</span>
          </button>`,
        )}
    </div>`}
    ${rows.length > 0
      ? html`<${Table}
          label="Pipelines"
          columns=${COLUMNS}
          rows=${rows}
          keyOf=${(row) => row.name}
          widths="minmax(11rem, 4fr) 8rem 6rem 6.5rem 7.5rem 5.5rem minmax(14rem, 7fr)"
          part=${`${state} ${search.text}`}
        />`
      : isCurrent(seen) &&
        html`<${Empty}>
          ${all.length
            ? `No pipeline matches “${search.text}”.`
            : html`There are no pipelines yet. Create one with <code>conveyor apply</code>.`}
        <//>`}`;
}

const COLUMNS = [
  { name: "Pipeline", main: true, cell: (row) => html`<${Name} id=${row.name} />` },
  { name: "State", plain: true, cell: (row) => html`<${State} of=${row.state} />` },
  { name: "Read rate", number: true, cell: (row) => rate(row.rate) },
  { name: "In flight", number: true, cell: (row) => (row.open == null ? "unknown" : count(row.open)) },
  {
    name: "Dead letters",
    number: true,
    cell: (row) => (row.dead ? html`<span class="bad-text">${lowerBound(row.dead, row.dead_known)}</span>` : lowerBound(0, row.dead_known)),
  },
  { name: "In phase", hint: "Time since the pipeline's phase last changed", number: true, cell: (row) => ago(row.since) },
  { name: "Details", wide: true, cell: (row) => row.says },
];

function Name({ id }) {
  const [namespace, name] = id.split("/");
  return html`<a class="row-link" href=${pathOf(id)}>
    <span class="namespace">${namespace}/</span><wbr /><strong>${name}</strong>
  </a>`;
}
