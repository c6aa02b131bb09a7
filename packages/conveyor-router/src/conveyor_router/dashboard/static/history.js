// The charts of a pipeline's last hour or day, with its deploys and failovers.

import { html, useState } from "./vendor/preact.js";
import { historyOf } from "./actions.js";
import { Chart } from "./chart.js";
import { Empty } from "./components.js";
import { count, duration, rate, span } from "./format.js";
import { usePolled } from "./polling.js";

const POLL_MS = 5_000;

const short = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 }).format;
const RATES = { format: rate, tick: short };
const COUNTS = { format: count, tick: (number) => (Number.isInteger(number) ? short(number) : "") };
const TIMES = { format: (ms) => span(ms / 1000), tick: (ms) => (ms < 1000 ? `${short(ms)} ms` : `${short(ms / 1000)} s`) };

const CHARTS = [
  {
    title: "Throughput",
    hint: "Records per second, over all sources and all sinks",
    ...RATES,
    lines: [["read", "Read", "--accent"], ["written", "Written", "--second"]],
  },
  {
    title: "End-to-end latency",
    hint: "From reading a record until it is acknowledged",
    ...TIMES,
    lines: [["p50_ms", "p50", "--accent"], ["p99_ms", "p99", "--second"], ["oldest_ms", "Oldest in flight", "--warn"]],
  },
  {
    title: "Backlog",
    hint: "Records not yet read, and not yet acknowledged",
    ...COUNTS,
    lines: [["backlog", "Unread", "--second"], ["in_flight", "In flight", "--accent"]],
  },
  {
    title: "Errors",
    hint: "Per second, over all stages",
    ...RATES,
    lines: [["retried", "Retried", "--warn"], ["calls_failed", "Failed calls", "--second"], ["dead_lettered", "Dead-lettered", "--bad"]],
  },
  { title: "Dead letters", hint: "Records waiting to be redriven or dropped", ...COUNTS, lines: [["dead_letters", "Stored", "--bad"]] },
];

export function History({ id }) {
  const [period, setPeriod] = useState("hour");
  const [zoom, setZoom] = useState(null);
  const { data, error } = usePolled(() => historyOf(id, period), POLL_MS, period);
  const pick = (next) => {
    setPeriod(next);
    setZoom(null);
  };
  return html`<div class="doing">
      ${["hour", "day"].map((one) => html`<button class="action" aria-pressed=${one === period} onClick=${() => pick(one)}>Last ${one}</button>`)}
      <span role="status">
        ${data &&
        (data.columns.read.some((one) => one != null)
          ? `One point every ${duration(data.step)}. Drag to zoom.`
          : "No measurements yet. The first takes about half a minute.")}
      </span>
      ${zoom && html`<button class="action" onClick=${() => setZoom(null)}>Reset zoom</button>`}
    </div>
    ${error && html`<p class="error" role="alert">Cannot update the history: ${error}</p>`}
    ${data
      ? html`<div class="charts">
          ${CHARTS.map((chart) => html`<${Chart} key=${chart.title} chart=${chart} history=${data} zoom=${zoom} onZoom=${setZoom} />`)}
          <${Marks} marks=${data.marks} />
        </div>`
      : !error && html`<${Empty}>Loading…<//>`}`;
}

const Marks = ({ marks }) =>
  html`<section class="panel chart" aria-label="Deploys and failovers">
    <h2>Deploys and failovers</h2>
    <p class="aside">${marks.length ? "The vertical lines in the charts" : "None in this period"}</p>
    <ul class="marks">
      ${marks
        .toReversed()
        .map((one) => html`<li class=${one.kind}>${one.text}<time class="aside">${new Date(one.at * 1000).toLocaleString()}</time></li>`)}
    </ul>
  </section>`;
