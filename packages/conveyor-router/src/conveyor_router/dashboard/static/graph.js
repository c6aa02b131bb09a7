// Draws a pipeline as a graph. Stages are links, and edges show their throughput, backlog and errors.

import * as dagre from "./vendor/dagre.js";
import { html, useEffect, useMemo, useRef, useState } from "./vendor/preact.js";
import { duration, shortCount, shortRate, span, toneOf } from "./format.js";
import { policyTone } from "./policies.js";

const NODE = { width: 184, height: 76 };
const LABEL = { width: 100, height: 60 };
const NARROW = 620; // A narrower frame, or a graph that is too wide for its frame, is laid out top to bottom.
const SCALE_MIN = 0.85; // Text is illegible at a smaller scale.

export function Graph({ pipeline, why, selected, pathOf }) {
  const frame = useRef(null);
  const [width, setWidth] = useState(0);
  useEffect(() => {
    const watcher = new ResizeObserver(([entry]) => setWidth(entry.contentRect.width));
    watcher.observe(frame.current);
    return () => watcher.disconnect();
  }, []);
  const { stages, edges } = pipeline;
  const blocked = new Set(why.others.filter((one) => one.blocks).map((one) => one.place));
  const shape = [...stages.map((one) => one.stage), ...edges.map((one) => one.edge)].join(" ");
  const across = useMemo(() => laidOut(stages, edges, false), [shape]);
  const down = width < NARROW || across.width * SCALE_MIN > width;
  const layout = useMemo(() => (down ? laidOut(stages, edges, true) : across), [across, down]);
  const scale = Math.max(SCALE_MIN, Math.min(1, width / layout.width || 1));
  return html`<div class="graph ${down ? "down" : ""}" ref=${frame}>
    ${width > 0 && html`<div class="graph-room" style=${{ width: px(layout.width * scale), height: px(layout.height * scale) }}>
      <div
        class="graph-sheet"
        style=${{ width: px(layout.width), height: px(layout.height), transform: `scale(${scale})` }}
      >
        <svg width=${layout.width} height=${layout.height} aria-hidden="true">
          <marker id="arrow" viewBox="0 0 8 8" refX="7" refY="4" markerWidth="9" markerHeight="9" markerUnits="userSpaceOnUse" orient="auto">
            <path d="M0,0 8,4 0,8z" />
          </marker>
          ${edges.map((edge) => html`<${Line} key=${edge.edge} edge=${edge} place=${layout.edges[edge.edge]} />`)}
        </svg>
        <ol>
          ${stages.map(
            (stage) => html`<${Stage}
              key=${stage.stage}
              stage=${stage}
              place=${layout.stages[stage.stage]}
              tone=${stage.stage === why.culprit ? toneOf(pipeline.state) : blocked.has(stage.stage) ? "bad" : ""}
              selected=${stage.stage === selected}
              href=${pathOf(stage.stage === selected ? "" : stage.stage)}
            />`,
          )}
        </ol>
        ${edges.map((edge) => html`<${Label} key=${edge.edge} edge=${edge} place=${layout.edges[edge.edge]} />`)}
      </div>
    </div>`}
  </div>`;
}

const px = (number) => `${Math.round(number)}px`;

export const endsOf = (edge) => edge.edge.split("->");

function laidOut(stages, edges, down) {
  const graph = new dagre.Graph();
  graph.setGraph({ rankdir: down ? "TB" : "LR", nodesep: 24, ranksep: down ? 20 : 44, marginx: 18, marginy: 10 });
  for (const { stage } of stages) graph.setNode(stage, { ...NODE });
  for (const edge of edges) graph.setEdge(...endsOf(edge), { ...LABEL, labelpos: "c" });
  dagre.layout(graph);
  const lineOf = (edge) => {
    const [from, to] = endsOf(edge);
    const place = graph.edge(from, to);
    return { x: place.x, y: place.y, path: curve(graph.node(from), graph.node(to), place, down) };
  };
  return {
    width: graph.graph().width,
    height: graph.graph().height,
    stages: Object.fromEntries(stages.map(({ stage }) => [stage, graph.node(stage)])),
    edges: Object.fromEntries(edges.map((edge) => [edge.edge, lineOf(edge)])),
  };
}

export const isBroken = (edge) =>
  Boolean(edge.trouble || edge.set_aside.length || edge.lanes_open < edge.lanes);

// A lane without credit is not enough to report backpressure, because the consumer may be about to grant
// more.
const isHeldBack = (edge) => edge.lanes_starved > 0 && (edge.oldest_ms >= 10_000 || !(edge.records_per_second >= 0.1));

const stateOf = (edge) =>
  isBroken(edge) ? "broken" : isHeldBack(edge) ? "waiting" : edge.records_per_second > 0 ? "flowing" : "";

// The dots move faster at a higher throughput.
function Line({ edge, place }) {
  const power = Math.log10(1 + (edge.records_per_second ?? 0));
  return html`<g class="line ${stateOf(edge)}">
    <path class="bed" d=${place.path} style=${{ strokeWidth: `${2 + power}px` }} marker-end="url(#arrow)" />
    <path class="flow" d=${place.path} style=${{ animationDuration: `${(2.4 / (1 + power)).toFixed(2)}s` }} />
  </g>`;
}

// Builds a curve through the layout's points that runs straight past the label and crosses each point in the
// direction of flow.
function curve(from, to, place, down) {
  const along = (point, by) => (down ? { x: point.x, y: point.y + by } : { x: point.x + by, y: point.y });
  const [out, into, room] = down
    ? [NODE.height / 2, -NODE.height / 2, LABEL.height / 2]
    : [NODE.width / 2, -NODE.width / 2, LABEL.width / 2];
  const isLabel = (point) => point.x === place.x && point.y === place.y;
  const stops = [
    along(from, out),
    ...place.points
      .slice(1, -1)
      .flatMap((point) => (isLabel(point) ? [along(point, -room), along(point, room)] : [point])),
    along(to, into),
  ];
  return stops.slice(1).reduce((path, stop, number) => {
    const half = (down ? stop.y - stops[number].y : stop.x - stops[number].x) / 2;
    const [leave, arrive] = [along(stops[number], half), along(stop, -half)];
    return `${path} C${leave.x},${leave.y} ${arrive.x},${arrive.y} ${stop.x},${stop.y}`;
  }, `M${stops[0].x},${stops[0].y}`);
}

function Label({ edge, place }) {
  const rate = shortRate(edge.records_per_second);
  const waits = edge.waiting > 0 && `${shortCount(edge.waiting)} outstanding`;
  const said = isBroken(edge) ? "not delivering" : waits || (isHeldBack(edge) && "backpressure");
  const lasts = edge.to_the_end_s != null && `${span(edge.to_the_end_s)} latency`;
  if (!rate && !said) return null;
  return html`<div
    class="edge-label ${stateOf(edge)}"
    style=${{ left: px(place.x), top: px(place.y) }}
    title=${[edge.edge, edge.trouble, ...edge.set_aside].filter(Boolean).join("\n")}
  >
    <strong>${rate || "–"}</strong><small>${said && html`<span class="how">${said}</span>`}${lasts}</small>
  </div>`;
}

// Summarizes a stage in one line: its problem if it has one, otherwise its activity.
function Activity({ stage }) {
  if (!stage.known) return html`<span class="warn-text">no report</span>`;
  const policy = stage.policies.find((one) => ["slows", "blocks"].includes(one.impact));
  if (policy) return html`<span class="${policyTone(policy)}-text">${policy.policy} ${policy.state}</span>`;
  if (stage.stuck) return html`<span class="bad-text">stuck for ${duration(stage.stalled_ms / 1000)}</span>`;
  const errors = [
    stage.put_off > 0 && `${shortCount(stage.put_off)} to retry`,
    stage.dead_lettered > 0 && `${shortCount(stage.dead_lettered)} dead-lettered`,
    stage.dropped > 0 && `${shortCount(stage.dropped)} dropped`,
  ].filter(Boolean);
  if (errors.length > 0) return html`<span class="bad-text">${errors.join(", ")}</span>`;
  const doing = [
    stage.records_per_second > 0 && shortRate(stage.records_per_second),
    stage.open_records > 0 && `${shortCount(stage.open_records)} in flight`,
  ].filter(Boolean);
  if (doing.length > 0) return doing.join(", ");
  if (!stage.instances) return "not running";
  if (!stage.recent) return "no rate yet";
  return stage.recent.records_in ? `${shortCount(stage.recent.records_in)} in the last ${duration(stage.recent.window_ms / 1000)}` : "idle";
}

function Stage({ stage, place, tone, selected, href }) {
  const missing = stage.instances < (stage.wanted || 1);
  return html`<li style=${{ left: px(place.x), top: px(place.y), width: px(NODE.width), height: px(NODE.height) }}>
    <a class="stage ${stage.kind.toLowerCase()} ${tone}" href=${href} aria-current=${selected ? "true" : null}>
      <span class="kind">${stage.kind}${stage.service !== stage.stage && ` ${stage.service}`}</span>
      <span class="instances ${missing ? "bad-text" : ""}" title="Running instances">
        ${missing ? `${stage.instances} of ${stage.wanted || 1}` : `×${stage.instances}`}
      </span>
      <strong>${stage.stage}</strong>
      <span class="figures"><${Activity} stage=${stage} /></span>
    </a>
  </li>`;
}
