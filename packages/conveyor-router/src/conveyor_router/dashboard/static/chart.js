// A time-series chart, drawn by uPlot. All charts of a page share their cursor.

import { html, useEffect, useRef, useState } from "./vendor/preact.js";
import uPlot from "./vendor/uplot.js";

const HEIGHT = 160;
const SPAN_MIN_STEPS = 12;
const DARK = matchMedia("(prefers-color-scheme: dark)");

// `chart` is { title, hint, format, tick, lines }, and each line is [column, label, CSS color variable].
// `zoom` is [from, to] or null, and `onZoom` changes it.
export function Chart({ chart, history, zoom, onZoom }) {
  const frame = useRef(null);
  const plot = useRef(null);
  const marks = useRef([]);
  const [dark, setDark] = useState(DARK.matches);

  useEffect(() => {
    const element = frame.current;
    const made = (plot.current = new uPlot(optionsOf(chart, element, marks, onZoom), null, element));
    const resized = new ResizeObserver(() => made.setSize({ width: element.clientWidth, height: HEIGHT }));
    const recolor = () => setDark(DARK.matches);
    resized.observe(element);
    DARK.addEventListener("change", recolor);
    return () => {
      DARK.removeEventListener("change", recolor);
      resized.disconnect();
      made.destroy();
    };
  }, [dark]);

  useEffect(() => {
    const { times, columns, since, now, step } = history;
    const [min, max] = zoom ?? [Math.min(since, now - SPAN_MIN_STEPS * step), now];
    marks.current = history.marks;
    plot.current.batch(() => {
      plot.current.setData([times, ...chart.lines.map(([column]) => columns[column])]);
      plot.current.setScale("x", { min, max });
    });
  }, [history, zoom, dark]);

  return html`<section class="panel chart" aria-label=${chart.title}>
    <h2>${chart.title}</h2>
    <p class="aside">${chart.hint}</p>
    <div ref=${frame} ondblclick=${() => onZoom(null)}></div>
  </section>`;
}

function optionsOf({ lines, format, tick }, element, marks, onZoom) {
  const [muted, grid, bad] = ["--muted", "--line", "--bad"].map((name) => colorOf(element, name));
  const axis = { stroke: muted, grid: { stroke: grid, width: 1 }, ticks: { show: false } };
  // Without a cursor, the legend shows the newest point, together with its time.
  const legend = (text) => (plot, _, line, index) => {
    const newest = () => Math.max(...plot.data.slice(1).map((values) => values.findLastIndex((one) => one != null)));
    const value = plot.data?.[line]?.[index ?? newest()];
    return value == null ? "–" : text(value);
  };
  const select = (plot) => {
    const { left, width } = plot.select;
    if (width > 0) onZoom([plot.posToVal(left, "x"), plot.posToVal(left + width, "x")]);
    plot.setSelect({ width: 0, height: 0 }, false);
  };
  return {
    width: element.clientWidth,
    height: HEIGHT,
    cursor: { y: false, sync: { key: "history" }, drag: { setScale: false, dist: 5 }, bind: { dblclick: () => null } },
    scales: { x: { range: (_, min, max) => [min, max] }, y: { range: (_, min, max) => [0, max > 0 ? max * 1.1 : 1] } },
    axes: [
      { ...axis, size: 24, space: 70, values: (_, times, __, ___, apart) => times.map((one) => timeOf(one, apart < 60)) },
      { ...axis, size: 64, values: (_, values) => values.map(tick) },
    ],
    series: [
      { label: "At", value: legend((one) => new Date(one * 1000).toLocaleString()) },
      ...lines.map(([, label, color]) => {
        const stroke = colorOf(element, color);
        return { label, stroke, width: 1.5, value: legend(format), points: { show: false, size: 4, fill: stroke, filter: isolated } };
      }),
    ],
    hooks: { draw: [(plot) => drawMarks(plot, marks.current, muted, bad)], setSelect: [select] },
  };
}

const timeOf = (seconds, exact) => new Date(seconds * 1000).toLocaleTimeString("en-GB", { timeStyle: exact ? "medium" : "short" });

// A canvas understands neither CSS variables nor light-dark().
function colorOf(element, variable) {
  element.style.outlineColor = `var(${variable})`;
  return getComputedStyle(element).outlineColor;
}

// A point between two gaps has no line, so it needs a dot.
function isolated(plot, line) {
  const values = plot.data[line];
  return [...values.keys()].filter((at) => values[at] != null && values[at - 1] == null && values[at + 1] == null);
}

function drawMarks(plot, marks, deployColor, failoverColor) {
  const { ctx, bbox } = plot;
  ctx.save();
  ctx.lineWidth = 1.5 * devicePixelRatio;
  for (const { at, kind } of marks) {
    const x = plot.valToPos(at, "x", true);
    if (x < bbox.left || x > bbox.left + bbox.width) continue;
    ctx.strokeStyle = kind === "deploy" ? deployColor : failoverColor;
    ctx.setLineDash((kind === "deploy" ? [6, 4] : [2, 2]).map((length) => length * devicePixelRatio));
    ctx.beginPath();
    ctx.moveTo(x, bbox.top);
    ctx.lineTo(x, bbox.top + bbox.height);
    ctx.stroke();
  }
  ctx.restore();
}
