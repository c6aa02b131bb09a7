// The cluster page: the role, health and log position of each router.

import { html } from "./vendor/preact.js";
import { Table, Title } from "./components.js";
import { ago, count, duration, size, span, until } from "./format.js";

export function Cluster({ seen }) {
  const { cluster, changes } = seen.items;
  if (!cluster) return html`<header class="page-head"><${Title}>Cluster<//></header>`;
  const newest = Math.max(0, ...cluster.members.map((one) => one.last_log_index ?? 0));
  return html`<header class="page-head">
      <${Title}>Cluster<//>
      <span class="aside">
        term ${cluster.term} · revision ${count(cluster.revision)}
        ${cluster.id && html` · <code title=${cluster.id}>${cluster.id.slice(0, 12)}</code>`}
      </span>
    </header>
    <ul class="routers">
      ${cluster.members.map(
        (one) => html`<${Router} key=${one.raft_address ?? one.address} router=${one} newest=${newest} />`,
      )}
    </ul>
    ${changes?.changes.length > 0 &&
    html`<h2>Recent changes</h2>
      <${Table}
        label="Recent changes"
        columns=${CHANGES}
        rows=${changes.changes}
        keyOf=${(one) => [one.at, one.kind, one.name, one.what].join()}
      />`}
    ${cluster.held_expiries.length > 0 &&
    html`<h2>Delayed sidecar expiries</h2>
      <ul class="notes">
        ${cluster.held_expiries.map(
          (one) => html`<li key=${one.sidecar}>
            Sidecar <code>${one.sidecar}</code> has sent no heartbeat for ${duration(one.silent_ms / 1000)}: ${one.reason}
          </li>`,
        )}
      </ul>`}`;
}

const CHANGES = [
  { name: "Resource", main: true, cell: (one) => html`${one.kind} <strong>${one.name}</strong>` },
  { name: "Change", plain: true, cell: (one) => one.what },
  { name: "When", number: true, plain: true, cell: (one) => `${ago(one.at)} ago` },
  { name: "Reason", wide: true, seldom: true, cell: (one) => one.reason },
];

function Router({ router, newest }) {
  const answers = router.role !== "unreachable";
  const trouble = router.trouble ?? router.suspicion ?? router.disk_obstacle;
  const tone = !answers || trouble ? "bad" : router.role === "leader" ? "leads" : "";
  return html`<li class="panel router ${tone}">
    <header>
      <h2>Router ${router.node_id ?? "?"}</h2>
      <span class="role">${router.role}</span>
    </header>
    ${trouble && html`<p class="error">${trouble}</p>`}
    ${answers && html`<${Log} router=${router} newest=${newest} />`}
    <dl class="facts">
      <${Fact} name="Address" value=${router.address && html`<code>${router.address}</code>`} />
      <${Fact} name="Raft" value=${router.raft_address && html`<code>${router.raft_address}</code>`} />
      <${Fact} name="Version" value=${router.version} />
      <${Fact}
        name="Disk"
        value=${router.disk_bytes > 0 && `${size(router.disk_free_bytes)} free of ${size(router.disk_bytes)}`}
      />
      <${Fact} name="Clock" value=${answers && clockOf(router.clock_ahead_s)} />
      <${Fact} name="Certificate" value=${router.certificate_expires && `expires in ${until(router.certificate_expires)}`} />
      <${Fact} name="Disk write latency" value=${router.flush_ms > 0 && `${router.flush_ms} ms`} />
    </dl>
  </li>`;
}

const Fact = ({ name, value }) => (value ? html`<div><dt>${name}</dt><dd>${value}</dd></div>` : null);

const clockOf = (ahead) =>
  ahead == null ? "" : ahead === 0 ? "in sync" : `${span(Math.abs(ahead))} ${ahead > 0 ? "ahead" : "behind"}`;

// The routers are polled at slightly different times, so a lag of a few entries is not reported.
const LAG_TOLERANCE = 5;

// Shows how much of the log this router has applied, from its snapshot to the newest entry on any router.
function Log({ router, newest }) {
  const start = router.snapshot_index;
  const share = newest > start ? (router.applied_index - start) / (newest - start) : 1;
  const behind = newest - router.applied_index;
  return html`<div class="log">
    <div class="bar" aria-hidden="true"><span style=${{ width: `${Math.max(0, Math.min(1, share)) * 100}%` }}></span></div>
    <p>
      Applied index <strong>${count(router.applied_index)}</strong>
      <span>${behind > LAG_TOLERANCE ? ` · ${count(behind)} behind` : " · up to date"}</span>
      ${start > 0 && html`<span> · snapshot at ${count(start)}</span>`}
    </p>
  </div>`;
}
