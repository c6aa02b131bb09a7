// The pipeline page: diagnosis, graph, history and manifest, and the details of a stage.

import { html, useEffect, useState } from "./vendor/preact.js";
import { ask } from "./actions.js";
import { Graph, endsOf, isBroken } from "./graph.js";
import { History } from "./history.js";
import { Letters } from "./letters.js";
import { Logs } from "./logs.js";
import { Manifest } from "./manifest.js";
import { Empty, Said, State, Table, Title } from "./components.js";
import { pathOf } from "./pipelines.js";
import { Policies } from "./policies.js";
import { Question } from "./confirmation.js";
import { Records } from "./records.js";
import { ago, count, duration, lowerBound, rate, span } from "./format.js";

// Takes the place of the stage in the path of a tab that is about the whole pipeline.
const WHOLE = "-";
const PAGES = [
  { path: "", name: "Overview" },
  { path: "history", name: "History" },
  { path: "manifest", name: "Manifest", right: "manifest" },
];

export function Pipeline({ seen, id, stage: selected, view }) {
  const stage = selected === WHOLE ? undefined : selected;
  const { pipeline, why, missing } = seen.items;
  const may = seen.items.you?.may ?? [];
  const pages = PAGES.filter((one) => !one.right || may.includes(one.right));
  const page = pages.find((one) => selected === WHOLE && one.path === view) ?? PAGES[0];
  const [namespace, name] = id.split("/");
  const path = (one) => (one ? `${pathOf(id)}/${encodeURIComponent(one)}` : pathOf(id));
  useEffect(() => {
    const onKey = (event) => event.key === "Escape" && stage && !event.target.closest("dialog, input, textarea") && location.replace(path(""));
    document.addEventListener("keydown", onKey);
    return () => document.removeEventListener("keydown", onKey);
  }, [id, stage]);
  return html`<nav class="crumbs" aria-label="Breadcrumb"><a href="#/">Pipelines</a></nav>
    <header class="page-head">
      <${Title}><span class="namespace">${namespace}/</span>${name}<//>
      ${pipeline &&
      html`<${State} of=${pipeline.state} />
        <span class="aside">${pipeline.state !== pipeline.phase && `${pipeline.phase.toLowerCase()} `}for ${ago(pipeline.changed_at)} · version ${pipeline.version}</span>
        ${may.includes("pause") && html`<${Switch} id=${id} enabled=${pipeline.enabled} />`}`}
    </header>
    ${missing && html`<${Empty}>${missing.sentence}<//>`}
    ${why && html`<${Why} why=${why} state=${pipeline?.state} />`}
    ${!missing && html`<${Tabs} label="Pipeline views" views=${pages} here=${page} pathOf=${(one) => (one ? `${path(WHOLE)}/${one}` : path(""))} />`}
    ${!missing && page.path === "history" && html`<${History} id=${id} />`}
    ${!missing && page.path === "manifest" && html`<${Manifest} id=${id} />`}
    ${pipeline &&
    !page.path &&
    html`<${Graph} pipeline=${pipeline} why=${why} selected=${stage} pathOf=${path} />
      ${stage
        ? html`<${Stage} seen=${seen} pipeline=${pipeline} id=${id} name=${stage} view=${view} may=${may} path=${path} />`
        : html`<${Overview} pipeline=${pipeline} path=${path} />`}`}`;
}

const Tabs = ({ label, views, here, pathOf }) =>
  html`<nav class="views" aria-label=${label}>
    ${views.map((one) => html`<a key=${one.path} href=${pathOf(one.path)} aria-current=${one === here ? "page" : null}>${one.name}</a>`)}
  </nav>`;

// The pause and resume button. It stays disabled until the event stream confirms the change.
function Switch({ id, enabled }) {
  const [asked, setAsked] = useState(false);
  const [wanted, setWanted] = useState(enabled);
  const [error, setError] = useState("");
  useEffect(() => setWanted(enabled), [enabled]);
  const change = async () => {
    setAsked(false);
    setError("");
    setWanted(!enabled);
    try {
      await ask(id, enabled ? "pause" : "resume");
    } catch (problem) {
      setWanted(enabled);
      setError(problem.message);
    }
  };
  return html`<button
      class="action"
      disabled=${wanted !== enabled}
      onClick=${() => (enabled ? setAsked(true) : change())}
    >
      ${enabled ? "Pause" : "Resume"}
    </button>
    ${error && html`<p class="error" role="alert">${error}</p>`}
    ${asked &&
    html`<${Question} title="Pause ${id}?" yes="Pause" onYes=${change} onNo=${() => setAsked(false)}>
      <p>The pipeline stops reading and drains its in-flight records. When you resume it, it continues from the same position.</p>
    <//>`}`;
}

function Why({ why, state }) {
  const tone = !why.culprit ? "calm" : ["Degraded", "Unknown"].includes(state) ? "warn" : "bad";
  return html`<section class="why ${tone}" aria-label="Diagnosis">
    <p class="sentence"><${Said} text=${why.sentence} /></p>
    ${why.evidence.length > 0 &&
    html`<ul>${why.evidence.map((one) => html`<li key=${one}><${Said} text=${one} /></li>`)}</ul>`}
    ${why.others.map(
      (one) => html`<details key=${one.sentence}>
        <summary>Also: <${Said} text=${one.sentence} /></summary>
        <ul>${one.evidence.map((line) => html`<li key=${line}><${Said} text=${line} /></li>`)}</ul>
      </details>`,
    )}
  </section>`;
}

const inFlight = (stage) => (stage.known ? count(stage.open_records) : "unknown");

function Overview({ pipeline, path }) {
  const columns = [
    { name: "Stage", main: true, cell: (one) => html`<a class="row-link" href=${path(one.stage)}><strong>${one.stage}</strong></a>` },
    { name: "In", number: true, cell: (one) => lowerBound(one.records_in, one.known) },
    { name: "Out", number: true, cell: (one) => lowerBound(one.records_out, one.known) },
    { name: "Filtered", number: true, cell: (one) => lowerBound(one.filtered - one.consumed, one.known) },
    { name: "Consumed", number: true, seldom: true, cell: (one) => (one.consumed ? lowerBound(one.consumed, one.known) : "") },
    { name: "In flight", number: true, cell: inFlight },
    { name: "Oldest", number: true, cell: (one) => (one.known && one.oldest_open_ms >= 1000 ? duration(one.oldest_open_ms / 1000) : "–") },
    { name: "Dead-lettered", number: true, cell: (one) => lowerBound(one.dead_lettered, one.known) },
    { name: "Dropped", number: true, seldom: true, cell: (one) => (one.dropped ? lowerBound(one.dropped, one.known) : "") },
    { name: "Last error", wide: true, seldom: true, cell: (one) => one.last_error },
  ];
  return html`<h2>Stages</h2>
    <${Table} label="Stages" columns=${columns} rows=${pipeline.stages} keyOf=${(one) => one.stage} />
    <${Policies} stages=${pipeline.stages} />
    <h2>Edges</h2>
    <${Table} label="Edges" columns=${EDGES} rows=${pipeline.edges} keyOf=${(one) => one.edge} />
    ${!pipeline.counters_complete &&
    pipeline.counters_since &&
    html`<p class="aside">Counts are complete since ${new Date(pipeline.counters_since).toLocaleString()}.</p>`}`;
}

const EDGES = [
  { name: "Edge", main: true, cell: (one) => html`<strong>${endsOf(one).join(" → ")}</strong>` },
  { name: "Rate", number: true, cell: (one) => rate(one.records_per_second) },
  {
    name: "Outstanding",
    hint: "Records that are queued or in flight, and not yet acknowledged",
    number: true,
    cell: (one) => (one.waiting == null ? "unknown" : count(one.waiting)),
  },
  { name: "Oldest", number: true, cell: (one) => (one.oldest_ms > 0 ? span(one.oldest_ms / 1000) : "–") },
  {
    name: "Latency",
    hint: "Estimated time from a record's arrival at the consumer until it is acknowledged",
    number: true,
    cell: (one) => span(one.to_the_end_s),
  },
  { name: "Backpressure", hint: "Lanes that are blocked because the consumer grants no credit", number: true, cell: creditOf },
  { name: "Confirmed", hint: "Records that the consumer has confirmed receiving", number: true, cell: (one) => count(one.confirmed) },
  { name: "Redelivered", number: true, cell: (one) => count(one.returned) },
  { name: "Shed", hint: "Sent records that the slow policy dropped or dead-lettered", number: true, cell: (one) => count(one.given_up) },
  { name: "Problem", wide: true, seldom: true, cell: (one) => (isBroken(one) ? troubleOf(one) : "") },
];

// A lane connects two instances. It is blocked while the consumer grants no credit.
function creditOf({ known, lanes, lanes_open: open, lanes_starved: starved }) {
  if (!known) return "unknown";
  if (open < lanes) return html`<span class="bad-text">${lanes - open} of ${lanes} lanes closed</span>`;
  return starved ? html`<span class="warn-text">${starved} of ${lanes} lanes blocked</span>` : lanes ? "none" : "–";
}

const troubleOf = (edge) =>
  [edge.trouble, ...edge.set_aside].filter(Boolean).join("; ") || "the consumer's sidecar is not accepting the lanes";

// The tabs of a stage, and the permission that each requires.
const VIEWS = [
  { path: "", name: "Instances" },
  { path: "letters", name: "Dead letters", right: "letters" },
  { path: "records", name: "Records", right: "records" },
  { path: "logs", name: "Logs", right: "logs" },
];

function Stage({ seen, pipeline, id, name, view = "", may, path }) {
  const stage = pipeline.stages.find((one) => one.stage === name);
  if (!stage) return html`<${Empty}>This pipeline has no stage named ${name}.<//>`;
  const source = stage.kind === "Source";
  const facts = [
    ["Service", stage.service],
    ["Rate", rate(stage.records_per_second)],
    [source ? "Read" : "In", lowerBound(stage.records_in, stage.known)],
    [stage.kind === "Sink" ? "Written" : "Out", lowerBound(stage.records_out, stage.known)],
    ["Backlog", stage.backlog != null && lowerBound(stage.backlog, stage.known)],
    ["In flight", inFlight(stage)],
    ["Stuck for", stage.stuck && duration(stage.stalled_ms / 1000)],
    ["Latency", stage.to_the_end_s != null && span(stage.to_the_end_s)],
    ["Retried", lowerBound(stage.retried, stage.known)],
    ["Dead-lettered", lowerBound(stage.dead_lettered, stage.known)],
    ["Dropped", stage.dropped > 0 && lowerBound(stage.dropped, stage.known)],
    ["Watermark", stage.watermark?.event_time && `${ago(stage.watermark.event_time)} ago`],
  ].filter(([, value]) => value);
  const views = VIEWS.filter((one) => !one.right || may.includes(one.right));
  const here = views.find((one) => one.path === view) ?? VIEWS[0];
  return html`<section class="panel" aria-label="Stage ${name}">
    <header>
      <h2>${stage.kind} ${name}</h2>
      <a class="close" href=${path("")} aria-label="Close">✕</a>
    </header>
    <dl class="facts">${facts.map(([key, value]) => html`<div key=${key}><dt>${key}</dt><dd>${value}</dd></div>`)}</dl>
    ${stage.last_error && html`<p class="error">Last error: ${stage.last_error}</p>`}
    ${views.length > 1 &&
    html`<${Tabs} label="Stage views" views=${views} here=${here} pathOf=${(one) => (one ? `${path(name)}/${one}` : path(name))} />`}
    ${here.path === "letters" && html`<${Letters} key=${name} id=${id} stage=${stage} may=${may} />`}
    ${here.path === "records" && html`<${Records} key=${name} id=${id} stage=${name} />`}
    ${here.path === "logs" && html`<${Logs} key=${name} id=${id} stage=${name} />`}
    ${!here.path && html`<${Instances} stage=${stage} instances=${seen.items[`instances ${name}`]?.instances} />`}
    ${!here.path && html`<${Policies} stages=${[stage]} />`}
  </section>`;
}

function Instances({ stage, instances }) {
  if (!instances?.length)
    return html`<${Empty}>This stage has no instances: no ${stage.kind.toLowerCase()} named ${stage.service} is available.<//>`;
  return html`<${Table}
    label="Instances of ${stage.stage}"
    columns=${INSTANCES.filter((column) => stage.kind === "Source" || column.name !== "Partitions")}
    rows=${instances}
    keyOf=${(one) => one.index}
  />`;
}

const INSTANCES = [
  { name: "Instance", main: true, cell: (one) => html`<strong>${one.index}</strong>` },
  { name: "Health", plain: true, cell: (one) => html`<${State} of=${one.health} />` },
  { name: "Sidecar", cell: (one) => html`<code>${one.sidecar}</code>` },
  { name: "Service address", cell: (one) => html`<code>${one.endpoint}</code>` },
  { name: "Partitions", number: true, cell: (one) => count(one.partitions) },
  { name: "In", number: true, cell: (one) => count(one.records_in) },
  { name: "Out", number: true, cell: (one) => count(one.records_out) },
  { name: "In flight", number: true, cell: (one) => count(one.open) },
  { name: "Dead-lettered", number: true, cell: (one) => count(one.dead_lettered) },
  { name: "Last error", wide: true, seldom: true, cell: (one) => one.last_error },
];
