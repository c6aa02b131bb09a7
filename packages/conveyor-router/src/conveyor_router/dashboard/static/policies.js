// The state of routing policies, such as rate limits, circuit breakers and canaries.

import { html } from "./vendor/preact.js";
import { Said, State, Table } from "./components.js";

const TONES = { warning: "warn", slows: "warn", blocks: "bad" };
const number = new Intl.NumberFormat("en", { maximumFractionDigits: 3 });

export const policyTone = (policy) => TONES[policy.impact] ?? "calm";

function Details({ policy }) {
  const figures = Object.entries(policy.figures).map(([name, value]) => `${name.replaceAll("_", " ")}: ${number.format(value)}`);
  return html`<div>
    <${Said} text=${[policy.message, policy.remedy].filter(Boolean).join("; ")} />
    <div class="aside">${figures.join(" · ")}</div>
  </div>`;
}

const COLUMNS = [
  { name: "Policy", main: true, cell: (one) => html`<strong>${one.policy}</strong> ${one.subject}` },
  { name: "State", plain: true, cell: (one) => html`<${State} of=${one.state} tone=${policyTone(one)} />` },
  { name: "Stage", cell: (one) => one.stage },
  { name: "Details", wide: true, cell: (one) => html`<${Details} policy=${one} />` },
];

export function Policies({ stages }) {
  const rows = stages.flatMap(({ stage, policies }) => policies.map((one) => ({ ...one, stage })));
  if (!rows.length) return null;
  return html`<section class="policies">
    <h2>Policies</h2>
    <${Table} label="Policies" columns=${COLUMNS} rows=${rows} keyOf=${(one) => `${one.stage} ${one.policy} ${one.subject}`} />
  </section>`;
}
