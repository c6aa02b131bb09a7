// The page that lists sidecars and their services.

import { html } from "./vendor/preact.js";
import { Empty, Search, State, Table, Title, useSearch } from "./components.js";
import { isCurrent, itemsOf } from "./stream.js";
import { ago, count, lowerBound, severity } from "./format.js";

export function Sidecars({ seen }) {
  const search = useSearch("sidecars");
  const listed = (word) =>
    itemsOf(seen.items, word)
      .map(([, one]) => one)
      .filter((one) => search.matches(...Object.values(one).filter((value) => typeof value === "string")))
      .sort((a, b) => severity(a.health) - severity(b.health) || a.id.localeCompare(b.id));
  const sidecars = listed("sidecar");
  const services = listed("service");
  const nothing = isCurrent(seen) && !sidecars.length && !services.length;
  return html`<header class="page-head">
      <${Title}>Sidecars and services<//>
      <${Search} search=${search} label="Search sidecars and services" />
    </header>
    ${nothing &&
    html`<${Empty}>
      ${search.text
        ? `No sidecar or service matches “${search.text}”.`
        : html`No sidecar has registered yet. Run <code>conveyor-sidecar</code> next to your services.`}
    <//>`}
    ${sidecars.length > 0 &&
    html`<h2>Sidecars <span class="amount">${sidecars.length}</span></h2>
      <${Table} label="Sidecars" columns=${SIDECARS} rows=${sidecars} keyOf=${(one) => one.id} />`}
    ${services.length > 0 &&
    html`<h2>Services <span class="amount">${services.length}</span></h2>
      <${Table} label="Services" columns=${SERVICES} rows=${services} keyOf=${(one) => one.id} />`}`;
}

const health = (one) => html`<${State} of=${one.draining ? "Draining" : one.silent_since && one.health === "Healthy" ? "Unknown" : one.health} />`;

const reports = (sidecar) => sidecar.revision_applied > 0 && !sidecar.silent_since;

const reason = (one) =>
  [one.health_reason, one.silent_since && `no heartbeat for ${ago(one.silent_since)}`].filter(Boolean).join("; ");

const SIDECARS = [
  { name: "Sidecar", main: true, cell: (one) => html`<strong>${one.id}</strong>` },
  { name: "Health", plain: true, cell: health },
  { name: "Pod", seldom: true, cell: (one) => (["unknown", one.id].includes(one.pod) ? "" : one.pod) },
  { name: "Address", cell: (one) => html`<code>${one.endpoint}</code>` },
  { name: "Services", number: true, cell: (one) => count(one.services.length) },
  { name: "Load", number: true, cell: (one) => (reports(one) ? `${Math.round(one.load * 100)}%` : "unknown") },
  {
    name: "Dead letters",
    number: true,
    cell: (one) => lowerBound(one.dead_letters.reduce((sum, held) => sum + held.records, 0), reports(one)),
  },
  { name: "Version", cell: (one) => one.version },
  { name: "Reason", wide: true, seldom: true, cell: reason },
];

const SERVICES = [
  { name: "Service", main: true, cell: (one) => html`<strong>${one.name || one.id}</strong>` },
  { name: "Kind", cell: (one) => one.service_kind },
  { name: "Health", plain: true, cell: health },
  { name: "Address", cell: (one) => html`<code>${one.endpoint}</code>` },
  { name: "Sidecar", cell: (one) => one.sidecar },
  { name: "Namespace", cell: (one) => one.namespace },
  { name: "Version", seldom: true, cell: (one) => one.version },
  { name: "Reason", wide: true, seldom: true, cell: reason },
];
