// The dead letters of a stage: why there are any, each of them, and what to do with them.

import { html, useEffect, useRef, useState } from "./vendor/preact.js";
import { ask, following } from "./asking.js";
import { Empty } from "./parts.js";
import { Question } from "./question.js";
import { Payload, inShort } from "./record.js";
import { ago, count } from "./words.js";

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
      if (turn !== latest.current) return; // somebody looks at another group by now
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
  if (!seen) return said.error ? html`<p class="error" role="alert">${said.error}</p>` : html`<${Empty}>Looking…<//>`;

  const all = seen.groups.reduce((sum, one) => sum + one.letters, 0);
  const meant = group ? (seen.groups.find((one) => one.group === group)?.letters ?? 0) : all;
  const number = picked.size || meant;
  const more = Object.keys(seen.next).length > 0;
  // What comes while somebody reads the question is not meant.
  const chosen = picked.size ? { letters: [...picked] } : { group, below: seen.below };
  const pick = (which) =>
    setPicked((before) => {
      const next = new Set(before);
      if (!next.delete(which)) next.add(which);
      return next;
    });
  const drop = async () => {
    const done = await ask(id, "drop", { stage: name, ...chosen });
    return `${letters(done.dropped)} dropped.${missed(done.away)}`;
  };
  const redrive = async () => {
    let last = null;
    for await (last of following(id, "redrive", { stage: name, ...chosen }))
      setSaid({ text: `${count(last.sent)} sent, ${count(last.ended)} have ended.`, busy: true });
    if (!last) throw new Error("this router did not say what came of it; look again");
    return outcome(last);
  };
  const act = async () => {
    setQuestion("");
    setSaid({ text: question === "drop" ? "Dropping…" : "Sending…", busy: true });
    const result = await (question === "drop" ? drop() : redrive()).then(
      (text) => ({ text }),
      (error) => ({ error: error.message }),
    );
    await look();
    setPicked(new Set());
    setSaid(result);
  };

  return html`${seen.groups.length > 1 &&
    html`<div class="filters" role="group" aria-label="Only those that failed so">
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
          aria-label="Pick all that are shown"
          disabled=${said.busy}
          checked=${picked.size === seen.letters.length}
          indeterminate=${picked.size > 0 && picked.size < seen.letters.length}
          onChange=${() => setPicked(new Set(picked.size ? [] : seen.letters.map((one) => one.letter)))}
        />
        ${picked.size ? `${count(picked.size)} picked` : letters(meant)}
      </label>`}
      <span role="status">${said.text}</span>
      ${(stage.dead_lettered > seen.dead || !seen.complete) &&
      !said.busy &&
      html`<button class="action" onClick=${() => look()}>Look again</button>`}
      ${number > 0 &&
      ["redrive", "drop"]
        .filter((one) => may.includes(one))
        .map(
          (one) => html`<button class="action" disabled=${said.busy} onClick=${() => setQuestion(one)}>
            ${one === "drop" ? "Drop" : "Redrive"} ${picked.size ? count(number) : number > 1 ? `all ${count(number)}` : "it"}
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
              (one) => html`<${Letter} key=${one.letter} letter=${one} picked=${picked.has(one.letter)} pick=${said.busy ? null : pick} />`,
            )}
        </ul>`
      : html`<${Empty}>
          ${seen.complete
            ? "There are no dead letters of this stage."
            : `The dead letters of this stage are unknown: ${seen.away.length ? "not every sidecar responds" : "no sidecar is registered"}.`}
        <//>`}
    ${more && html`<button class="more" onClick=${() => look(seen.next)}>Show more of ${letters(meant)}</button>`}
    ${question &&
    html`<${Question}
      title=${question === "drop" ? `Drop ${letters(number)} for good?` : `Send ${letters(number)} through ${name} again?`}
      yes=${`${question === "drop" ? "Drop" : "Redrive"} ${letters(number)}`}
      grave=${question === "drop"}
      onYes=${act}
      onNo=${() => setQuestion("")}
    >
      <p>
        ${question === "drop"
          ? number === 1 ? "Its record is lost then." : "Their records are lost then."
          : "A letter is removed when its record has ended. One that fails once more becomes a dead letter again."}
      </p>
    <//>`}`;
}

function Letter({ letter, picked, pick }) {
  const { record, origin } = letter;
  return html`<li>
    <input
      type="checkbox"
      aria-label="Pick ${letter.letter}"
      disabled=${!pick}
      checked=${picked}
      onChange=${() => pick(letter.letter)}
    />
    <details>
      <summary>
        <span class="reason">${letter.reason || letter.cause}</span>
        <time datetime=${letter.at} title=${new Date(letter.at).toLocaleString()}>${ago(letter.at)} ago</time>
        <code class="cut">${record ? inShort(record) : "the record was not kept"}</code>
      </summary>
      <p class="aside">
        ${letter.cause} after ${letter.attempts} attempt${letter.attempts === 1 ? "" : "s"}, from
        ${" "}${origin.stage}/${origin.partition} #${origin.ordinal}; letter <code>${letter.letter}</code>
        ${letter.replay && html`; sent under <code>${letter.replay}</code>, and not known to have ended`}
      </p>
      ${record && html`<${Payload} record=${record} />`}
      ${letter.detail && html`<pre tabindex="0" aria-label="Detail">${letter.detail}</pre>`}
    </details>
  </li>`;
}

const missed = (away) =>
  away.length ? ` The dead letters of these sidecars are not included, because they do not respond: ${away.map(lastKnown).join(", ")}.` : "";

const lastKnown = (one) => (one.letters ? `${one.sidecar} (last reported ${count(one.letters)} for this pipeline)` : one.sidecar);

function outcome(done) {
  const left = [
    done.failed && `${count(done.failed)} could not be delivered and stay`,
    done.unfit && `${count(done.unfit)} have no record any more`,
    done.stray && `${count(done.stray)} are of a stage that is gone`,
  ].filter(Boolean);
  const why = done.reason ? `: ${done.reason}` : "";
  return `${count(done.ended)} of ${letters(done.sent)} have ended${left.length ? `; ${left.join("; ")}${why}` : ""}.${missed(done.away)}`;
}
