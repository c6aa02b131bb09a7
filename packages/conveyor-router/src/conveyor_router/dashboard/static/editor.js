// Edits the payload of a dead letter. It stays text throughout, because parsing JSON could alter its numbers.

import { html, useState } from "./vendor/preact.js";
import { ask } from "./actions.js";
import { Question } from "./confirmation.js";

export function Editor({ id, letter, onSaved }) {
  const [draft, setDraft] = useState(null);
  const [{ busy, error }, setState] = useState({});
  const letters = [letter.letter];
  const attempt = (work) => {
    if (busy) return;
    setState({ busy: true });
    work().then(
      () => setState({}),
      (problem) => setState({ error: problem.message }),
    );
  };
  const open = () => attempt(async () => setDraft(await ask(id, "draft", { letters })));
  const close = () => {
    setDraft(null);
    setState({});
  };
  const save = ({ text, digest }) =>
    attempt(async () => {
      await ask(id, "edit", { letters, text, digest });
      await onSaved();
      setDraft(null);
    });
  const failure = error && html`<p class="error" role="alert">${error}</p>`;
  return html`<p class="buttons">
      ${letter.edit && html`<button onClick=${() => save({ digest: letter.digest })}>Restore original</button>`}
      <button onClick=${open}>Edit payload</button>
    </p>
    ${draft
      ? html`<${Question} title="Edit dead letter ${letter.letter}" yes=${busy ? "Saving…" : "Save"} onYes=${() => save(draft)} onNo=${close}>
          <p>${draft.form === "hex" && "The bytes are in hexadecimal. "}The next redrive sends the edited record. The original is kept until then.</p>
          <textarea
            class="listing"
            aria-label="Edited payload"
            rows="14"
            spellcheck=${false}
            value=${draft.text}
            onInput=${(event) => setDraft({ ...draft, text: event.target.value })}
          ></textarea>
          ${failure}
        <//>`
      : failure}`;
}
