// Lists the dead letters of a stage by cause, and lets the user edit, redrive or drop them.

import { html, useEffect, useRef, useState } from "./vendor/preact.js";
import { ask, following } from "./actions.js";
import { Empty } from "./components.js";
import { Question } from "./confirmation.js";
import { Editor } from "./editor.js";
import { Payload, inShort } from "./record.js";
import { ago, count } from "./format.js";

const letters = (number) => `${count(number)} dead letter${number === 1 ? "" : "s"}`;

export function Letters({ id, stage, may }) {
  const [group, setGroup] = useState("");
  const [seen, setSeen] = useState(null);
  const [picked, setPicked] = useState(new Set());
  const [question, setQuestion] = useState("");
  const [said, setSaid] = useState({});
  const name = stage.stage;

  const latest = useRef(0);

  const look = async (start = null) => {
    const turn = (latest.current += 1);
    try {
      const found = await ask(id, "letters", { stage: name, group, start });
      if (turn !== latest.current) return; // A newer request has superseded this one.
      const shown = [...(start ? seen.letters : []), ...found.letters];
      const there = new Set(shown.map((one) => one.letter));
      setSeen({ ...found, letters: shown, dead: stage.dead_lettered });
      setPicked((before) => new Set([...before].filter((one) => there.has(one))));
      if (group && !found.groups.some((one) => one.group === group)) setGroup("");
    } catch (error) {
      setSaid({ error: error.message });
    }
  };
  useEffect(() => {
    setPicked(new Set());
    look();
  }, [id, name, group]);
  if (!seen) return said.error ? html`<p class="error" role="alert">${said.error}</p>` : html`<${Empty}>Loading…<//>`;

  const all = seen.groups.reduce((sum, one) => sum + one.letters, 0);
  const meant = group ? (seen.groups.find((one) => one.group === group)?.letters ?? 0) : all;
  const number = picked.size || meant;
  const more = Object.keys(seen.next).length > 0;
  // `below` excludes dead letters that arrive while the confirmation dialog is open.
  const chosen = picked.size ? { letters: [...picked] } : { group, below: seen.below };
  const pick = (which) =>
    setPicked((before) => {
      const next = new Set(before);
      if (!next.delete(which)) next.add(which);
      return next;
    });
  const reread = async (which) => {
    const [fresh] = (await ask(id, "letters", { stage: name, letters: [which] })).letters;
    setSeen((before) => ({ ...before, letters: before.letters.map((one) => (fresh && one.letter === which ? fresh : one)) }));
  };
  const drop = async () => {
    const done = await ask(id, "drop", { stage: name, ...chosen });
    return `${letters(done.dropped)} dropped.${missed(done.away)}`;
  };
  const redrive = async () => {
    let last = null;
    for await (last of following(id, "redrive", { stage: name, ...chosen }))
      setSaid({ text: `${count(last.sent)} sent, ${count(last.ended)} acknowledged.`, busy: true });
    if (!last) throw new Error("The router did not report a result. Refresh to see which dead letters remain.");
    return outcome(last);
  };
  const act = async () => {
    setQuestion("");
    setSaid({ text: question === "drop" ? "Dropping…" : "Redriving…", busy: true });
    const result = await (question === "drop" ? drop() : redrive()).then(
      (text) => ({ text }),
      (error) => ({ error: error.message }),
    );
    await look();
    setPicked(new Set());
    setSaid(result);
  };

  return html`${seen.groups.length > 1 &&
    html`<div class="filters" role="group" aria-label="Filter by cause">
      ${seen.groups.map(
        (one) => html`<button
          key=${one.group}
          aria-pressed=${one.group === group}
          onClick=${() => setGroup(one.group === group ? "" : one.group)}
        >
          <span class="cut">${one.reason || one.cause}</span><span class="amount">${count(one.letters)}</span>
        </button>`,
      )}
    </div>`}
    <div class="doing">
      ${seen.letters.length > 0 &&
      html`<label class="pick">
        <input
          type="checkbox"
          aria-label="Select all shown"
          disabled=${said.busy}
          checked=${picked.size === seen.letters.length}
          indeterminate=${picked.size > 0 && picked.size < seen.letters.length}
          onChange=${() => setPicked(new Set(picked.size ? [] : seen.letters.map((one) => one.letter)))}
        />
        ${picked.size ? `${count(picked.size)} selected` : letters(meant)}
      </label>`}
      <span role="status">${said.text}</span>
      ${(stage.dead_lettered > seen.dead || !seen.complete) &&
      !said.busy &&
      html`<button class="action" onClick=${() => look()}>Refresh</button>`}
      ${number > 0 &&
      ["redrive", "drop"]
        .filter((one) => may.includes(one))
        .map(
          (one) => html`<button class="action" disabled=${said.busy} onClick=${() => setQuestion(one)}>
            ${one === "drop" ? "Drop" : "Redrive"} ${picked.size ? count(number) : number > 1 ? `all ${count(number)}` : "all"}
          </button>`,
        )}
    </div>
    ${said.error && html`<p class="error" role="alert">${said.error}</p>`}
    ${seen.away.length > 0 && html`<p class="error">${missed(seen.away)}</p>`}
    ${seen.letters.length > 0
      ? html`<ul class="letters" aria-label="Dead letters">
          ${[...seen.letters]
            .sort((a, b) => a.at.localeCompare(b.at))
            .map(
              (one) => html`<${Letter} key=${one.letter} letter=${one} picked=${picked.has(one.letter)} pick=${said.busy ? null : pick}>
                ${one.record && may.includes("edit") && html`<${Editor} id=${id} letter=${one} onSaved=${() => reread(one.letter)} />`}
              <//>`,
            )}
        </ul>`
      : html`<${Empty}>
          ${seen.complete
            ? "This stage has no dead letters."
            : `Cannot list this stage's dead letters: ${seen.away.length ? "some sidecars are not responding" : "no sidecar is registered"}.`}
        <//>`}
    ${more && html`<button class="more" onClick=${() => look(seen.next)}>Show more of ${letters(meant)}</button>`}
    ${question &&
    html`<${Question}
      title=${question === "drop" ? `Permanently drop ${letters(number)}?` : `Redrive ${letters(number)} to stage ${name}?`}
      yes=${`${question === "drop" ? "Drop" : "Redrive"} ${letters(number)}`}
      grave=${question === "drop"}
      onYes=${act}
      onNo=${() => setQuestion("")}
    >
      <p>
        ${question === "drop"
          ? `The ${number === 1 ? "record" : "records"} will be deleted. This cannot be undone.`
          : "Each dead letter is removed once its record is acknowledged. A record that fails again becomes a new dead letter."}
      </p>
    <//>`}`;
}

function Letter({ letter, picked, pick, children }) {
  const { record, origin } = letter;
  return html`<li>
    <input
      type="checkbox"
      aria-label="Select ${letter.letter}"
      disabled=${!pick}
      checked=${picked}
      onChange=${() => pick(letter.letter)}
    />
    <details>
      <summary>
        <span class="reason">${letter.reason || letter.cause}${letter.edit && html`<span class="warn-text"> (edited)</span>`}</span>
        <time datetime=${letter.at} title=${new Date(letter.at).toLocaleString()}>${ago(letter.at)} ago</time>
        <code class="cut">${record ? inShort(record) : "record not stored"}</code>
      </summary>
      <p class="aside">
        Cause: ${letter.cause} · ${letter.attempts} attempt${letter.attempts === 1 ? "" : "s"} · Source:
        ${" "}${origin.stage}/${origin.partition} #${origin.ordinal} · ID: <code>${letter.letter}</code>
        ${letter.edit && ` · Edited by ${letter.edit.by} ${ago(letter.edit.at)} ago`}
        ${letter.replay && html` · Sent by redrive <code>${letter.replay}</code>, no acknowledgement received`}
      </p>
      ${record && html`<${Payload} record=${record} />`}
      ${letter.detail && html`<pre tabindex="0" aria-label="Detail">${letter.detail}</pre>`}
      ${children}
    </details>
  </li>`;
}

const missed = (away) =>
  away.length ? ` Dead letters on these unresponsive sidecars are not included: ${away.map(lastKnown).join(", ")}.` : "";

const lastKnown = (one) => (one.letters ? `${one.sidecar} (last reported ${count(one.letters)} for this pipeline)` : one.sidecar);

function outcome(done) {
  const left = [
    done.failed && `${count(done.failed)} could not be delivered`,
    done.unfit && `${count(done.unfit)} skipped (record not stored or too large)`,
    done.stray && `${count(done.stray)} skipped (stage is a source or no longer exists)`,
  ].filter(Boolean);
  const why = done.reason ? `: ${done.reason}` : "";
  return `${count(done.ended)} of ${letters(done.sent)} acknowledged${left.length ? `; ${left.join("; ")}${why}` : ""}.${missed(done.away)}`;
}
