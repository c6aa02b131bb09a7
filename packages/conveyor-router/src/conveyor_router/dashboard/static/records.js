// A live view of the records that pass through a stage, newest first.

import { html, useEffect, useRef, useState } from "./vendor/preact.js";
import { following } from "./actions.js";
import { Empty } from "./components.js";
import { Payload, inShort } from "./record.js";
import { count, duration, exactClock } from "./format.js";

const SHOWN = 100;

export function Records({ id, stage }) {
  const [filter, setFilter] = useState("");
  const [turn, setTurn] = useState(0);
  const [look, setLook] = useState({ rows: [], passed: 0 });
  const [held, setHeld] = useState(false);
  const list = useRef(null);
  const holding = useRef(false);
  holding.current = held;

  useEffect(() => {
    const ended = new AbortController();
    const change = (by) => !ended.signal.aborted && setLook((before) => ({ ...before, ...by(before) }));
    const run = async () => {
      let number = 0;
      for await (const news of following(id, "records", { stage, filter }, ended.signal)) {
        if (news.seconds) {
          change(() => ({ until: Date.now() + news.seconds * 1000 }));
          continue;
        }
        const pointedAt = list.current?.matches(":hover, :focus-within"); // New rows would shift the list under the pointer.
        const rows = holding.current || pointedAt ? [] : news.records.reverse().map((one) => ({ ...one, number: (number += 1) }));
        change((before) => ({
          passed: before.passed + news.passed,
          trouble: news.trouble.join("; "),
          rows: [...rows, ...before.rows].slice(0, SHOWN),
        }));
      }
    };
    setLook({ rows: [], passed: 0 });
    setHeld(false);
    run()
      .catch((error) => change(() => ({ trouble: error.message })))
      .finally(() => change(() => ({ until: null, ended: true })));
    return () => ended.abort();
  }, [id, stage, filter, turn]);

  const { rows, passed, until, trouble, ended } = look;
  const filtering = (event) => {
    event.preventDefault();
    setFilter(event.target.elements.filter.value.trim());
  };
  return html`<form class="doing" onSubmit=${filtering}>
      <input
        name="filter"
        aria-label="Filter records"
        placeholder='Filter, for example key == "UA"'
        autocomplete="off"
        spellcheck=${false}
      />
      <span role="status">
        ${count(passed)} seen${until && `, stops in ${duration((until - Date.now()) / 1000)}`}
      </span>
      ${ended
        ? html`<button type="button" class="action" onClick=${() => setTurn(turn + 1)}>Restart</button>`
        : html`<button type="button" class="action" aria-pressed=${held} onClick=${() => setHeld(!held)}>
            ${held ? "Unfreeze" : "Freeze"}
          </button>`}
    </form>
    ${trouble && html`<p class="error" role="alert">${trouble}</p>`}
    ${rows.length > 0
      ? html`<ul ref=${list} class="letters records" aria-label="Records">
          ${rows.map(
            (one) => html`<li key=${one.number}>
              <details onToggle=${(event) => event.target.open && setHeld(true)}>
                <summary>
                  <time datetime=${one.at}>${exactClock(one.at)}</time>
                  <code class="cut">${inShort(one)}</code>
                </summary>
                ${one.attempt > 1 && html`<p class="aside">Attempt ${one.attempt}</p>`}
                <${Payload} record=${one} />
              </details>
            </li>`,
          )}
        </ul>`
      : html`<${Empty}>${ended ? "No records were captured." : trouble ? "No records from the responding sidecars." : "Waiting for records…"}<//>`}`;
}
