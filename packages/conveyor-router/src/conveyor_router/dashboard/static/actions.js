// Sends pipeline actions to the router and reads their results.
//
// The custom header protects against cross-site request forgery, because pages from other origins cannot set
// it.

import { forgetPass, passHeader } from "./pass.js";
import { events } from "./stream.js";

const encoded = (pipeline) => pipeline.split("/").map(encodeURIComponent).join("/");

async function send(pipeline, action, body, signal) {
  const answer = await fetch(`pipelines/${encoded(pipeline)}/${action}`, {
    method: "POST",
    headers: {
      "content-type": "application/json",
      "x-conveyor-page": "1",
      ...passHeader(),
    },
    body: JSON.stringify(body),
    signal,
  }).catch((error) => {
    throw signal?.aborted ? error : new Error("The router did not respond. Check whether the action took effect.");
  });
  return checked(answer, " Check whether the action took effect.");
}

async function checked(answer, advice = "") {
  if (answer.ok) return answer;
  if (answer.status === 401) forgetPass();
  const said = await answer.json().catch(() => ({}));
  throw new Error(said.error ?? `HTTP ${answer.status} from the router or a proxy.${advice}`);
}

export async function historyOf(pipeline, period) {
  const options = { headers: passHeader(), signal: AbortSignal.timeout(20_000) };
  return (await checked(await fetch(`history/${encoded(pipeline)}/${period}`, options))).json();
}

export async function ask(pipeline, action, body = {}) {
  const answer = await send(pipeline, action, body);
  return answer.json();
}

// Yields the progress events of a long-running action. Leaving the loop or aborting cancels the action.
export async function* following(pipeline, action, body, signal) {
  const answer = await send(pipeline, action, body, signal);
  for await (const news of events(answer.body)) {
    if (news.error) throw new Error(news.error);
    yield news;
  }
}
