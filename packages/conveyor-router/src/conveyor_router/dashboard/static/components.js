// Components that several pages share.

import { html, useEffect, useMemo, useRef, useState } from "./vendor/preact.js";
import { toneOf } from "./format.js";

export const State = ({ of, tone = toneOf(of) }) =>
  html`<span class="state ${tone}"><span class="dot" aria-hidden="true"></span>${of}</span>`;

// Renders text between backticks as code.
export const Said = ({ text }) =>
  text.split("`").map((part, place) => (place % 2 ? html`<code>${part}</code>` : part));

export const Empty = ({ children }) => html`<p class="empty">${children}</p>`;

// A heading that takes the focus when its page opens, so that keyboard and screen reader users start there.
export function Title({ children }) {
  const heading = useRef(null);
  useEffect(() => heading.current.focus({ preventScroll: true }), []);
  return html`<h1 ref=${heading} tabindex="-1">${children}</h1>`;
}

// Search text is kept when the user navigates away and back.
const typed = new Map();

export function useSearch(place) {
  const [text, setText] = useState(typed.get(place) ?? "");
  const set = (next) => {
    typed.set(place, next);
    setText(next);
  };
  const words = text.toLowerCase().split(/\s+/).filter(Boolean);
  const matches = (...texts) => {
    const all = texts.join(" ").toLowerCase();
    return words.every((word) => all.includes(word));
  };
  return { text, set, matches };
}

export function Search({ search, label }) {
  const field = useRef(null);
  useEffect(() => {
    const onKey = (event) => {
      if (event.key !== "/" || event.ctrlKey || event.metaKey || event.target.matches("input")) return;
      event.preventDefault();
      field.current.focus();
      field.current.select();
    };
    document.addEventListener("keydown", onKey);
    return () => document.removeEventListener("keydown", onKey);
  }, []);
  return html`<div class="search">
    <input
      ref=${field}
      type="search"
      aria-label=${label}
      placeholder=${label}
      autocomplete="off"
      spellcheck=${false}
      value=${search.text}
      onInput=${(event) => search.set(event.target.value)}
      onKeyDown=${(event) => event.key === "Escape" && search.set("")}
    />
    <kbd aria-hidden="true">/</kbd>
  </div>`;
}

// A table that turns into a list of cards on narrow screens. The arrow keys move between rows.
//
// Each column is { name, cell(row) } with an optional `hint` (a tooltip) and these optional flags: `number`
// (right-aligned), `main` (the row's title), `wide` (holds a sentence), `plain` (has no label on a card) and
// `seldom` (hidden if empty in all rows).
//
// A long list passes fixed column `widths`, so that rows are laid out independently and off-screen rows cost
// nothing, and `part`, which identifies the current filter. Its rows are re-rendered in place instead of
// being moved, and their order is frozen while the table is hovered or focused.
export function Table({ columns: all, rows: given, keyOf, label, widths, part }) {
  const frame = useRef(null);
  const before = useRef([]);
  const held = widths && before.current.part === part && frame.current?.matches(":hover, :focus-within");
  const rows = held ? inOrderOf(before.current, given, keyOf) : given;
  before.current = Object.assign(rows.map(keyOf), { part });
  const columns = all.filter((one) => !one.seldom || rows.some((row) => one.cell(row)));
  const [most, setMost] = useState(ROWS);
  const shown = rows.slice(0, most);
  return html`<div ref=${frame} class="table-frame ${widths ? "long-list" : ""}" style=${widths && { "--widths": widths }}>
      <table role="table" aria-label=${label} onKeyDown=${walk}>
        <thead role="rowgroup">
          <tr role="row">
            ${columns.map(
              (one) =>
                html`<th role="columnheader" scope="col" class=${kindOf(one)} title=${one.hint}>${one.name}</th>`,
            )}
          </tr>
        </thead>
        <tbody role="rowgroup">
          ${widths
            ? slices(shown).map((some, number) => html`<${Slice} key=${number} columns=${all} rows=${some} number=${number} />`)
            : shown.map((row) => html`<${Row} key=${keyOf(row)} columns=${columns} row=${row} />`)}
        </tbody>
      </table>
    </div>
    ${rows.length > most &&
    html`<button class="more" onClick=${() => setMost(most + ROWS)}>
      Show ${Math.min(ROWS, rows.length - most)} more of ${rows.length}
    </button>`}`;
}

function inOrderOf(names, rows, keyOf) {
  const places = new Map(names.map((name, place) => [name, place]));
  const placeOf = (row) => places.get(keyOf(row)) ?? names.length;
  return [...rows].sort((a, b) => placeOf(a) - placeOf(b));
}

function Row({ columns, row }) {
  const cells = columns.map((one) => one.cell(row));
  return html`<tr role="row">
    ${columns.map((one, place) => {
      const cell = cells[place];
      const nothing = cell === "" || cell == null ? "nothing" : "";
      return html`<td role="cell" class="${kindOf(one)} ${nothing}" data-name=${one.name}>${cell}</td>`;
    })}
  </tr>`;
}

const slices = (rows) =>
  Array.from({ length: Math.ceil(rows.length / TOGETHER) }, (_, number) =>
    rows.slice(number * TOGETHER, (number + 1) * TOGETHER),
  );

// A group of rows that render together. The first group renders immediately and the others follow one per
// frame, which keeps the page responsive.
function Slice({ columns, rows, number }) {
  const [written, write] = useState({ rows: number ? [] : rows, at: 0 });
  const same = written.rows.length === rows.length && rows.every((row, place) => row === written.rows[place]);
  const old = Date.now() - written.at > OLD_MS; // Rows show relative times, which go stale.
  useEffect(() => {
    if (!number || (same && !old)) return undefined;
    return inTurn(() => write({ rows, at: Date.now() }));
  });
  const now = number ? written : rows;
  return useMemo(
    () => (number ? now.rows : now).map((row, place) => html`<${Row} key=${place} columns=${columns} row=${row} />`),
    [now],
  );
}

const TOGETHER = 12;
const OLD_MS = 10_000;

// Runs one queued task per animation frame, in order. `inTurn` returns a function that cancels the task.
const waiting = new Set();
let next = 0;

function inTurn(work) {
  waiting.add(work);
  next ||= requestAnimationFrame(doNext);
  return () => waiting.delete(work);
}

function doNext() {
  const [work] = waiting;
  waiting.delete(work);
  next = waiting.size ? requestAnimationFrame(doNext) : 0;
  work?.();
}

const ROWS = 300;

const kindOf = (column) =>
  ["number", "wide", "main", "plain"].filter((kind) => column[kind]).join(" ");

function walk(event) {
  const step = { ArrowDown: "nextElementSibling", ArrowUp: "previousElementSibling" }[event.key];
  const row = event.target.closest("tbody tr");
  const next = step && row?.[step]?.querySelector("a");
  if (!next) return;
  event.preventDefault();
  next.focus();
}
