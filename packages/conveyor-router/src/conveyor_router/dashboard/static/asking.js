// What one does with a pipeline: the router is asked for it, and says how far it is.
//
// No other site can send these requests: its pages may not set a header of their own.

import { forgetPass, passHeader } from "./pass.js";
import { events } from "./stream.js";

async function send(pipeline, action, body, signal) {
  const answer = await fetch(`pipelines/${pipeline.split("/").map(encodeURIComponent).join("/")}/${action}`, {
    method: "POST",
    headers: {
      "content-type": "application/json",
      "x-conveyor-page": "1",
      ...passHeader(),
    },
    body: JSON.stringify(body),
    signal,
  }).catch((error) => {
    throw signal?.aborted ? error : new Error("this router does not answer; look whether it was done");
  });
  if (answer.ok) return answer;
  if (answer.status === 401) forgetPass();
  const said = await answer.json().catch(() => ({}));
  throw new Error(said.error ?? `HTTP ${answer.status} from the router or a proxy; check whether the action was done`);
}

export async function ask(pipeline, action, body = {}) {
  const answer = await send(pipeline, action, body);
  return answer.json();
}

// What an action tells while it goes on. To end the loop, or to abort, ends the action.
export async function* following(pipeline, action, body, signal) {
  const answer = await send(pipeline, action, body, signal);
  for await (const news of events(answer.body)) {
    if (news.error) throw new Error(news.error);
    yield news;
  }
}
