// A confirmation dialog for actions that change the cluster.

import { html, useEffect, useRef } from "./vendor/preact.js";

// `yes` is the label of the confirm button, and `grave` marks a destructive action. Escape cancels.
export function Question({ title, yes, grave, children, onYes, onNo }) {
  const dialog = useRef(null);
  useEffect(() => dialog.current.showModal(), []);
  return html`<dialog ref=${dialog} aria-labelledby="question" onClose=${onNo}>
    <h2 id="question">${title}</h2>
    ${children}
    <p class="buttons">
      <button onClick=${onNo}>Cancel</button>
      <button class=${grave ? "grave" : "main"} onClick=${onYes}>${yes}</button>
    </p>
  </dialog>`;
}
