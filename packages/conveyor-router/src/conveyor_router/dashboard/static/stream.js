// Subscribes to a page's event stream and keeps its current items by name.
//
// Streams are read with fetch because EventSource can neither send the pass header nor report why a request
// was rejected.

import { useEffect, useState } from "./vendor/preact.js";
import { forgetPass, passHeader } from "./pass.js";

const SILENCE_MS = 20_000; // The router sends an event after each poll, at least every ten seconds.
const RETRY_MS = 2_000;

// `state` is "connecting", "live", "lost" (the items are stale) or "refused" (see `reason`).
export function useStream(path) {
  const [seen, setSeen] = useState({ path, state: "connecting", items: {} });
  useEffect(() => {
    let following = null;
    const begin = () => {
      following?.abort();
      following = null;
      if (document.hidden) return; // A hidden tab should not make the router poll.
      following = new AbortController();
      follow(path, following.signal, (news) =>
        setSeen((before) => ({ ...(before.path === path ? before : { path, items: {} }), ...news })),
      );
    };
    begin();
    document.addEventListener("visibilitychange", begin);
    return () => {
      document.removeEventListener("visibilitychange", begin);
      following?.abort();
    };
  }, [path]);
  return seen.path === path ? seen : { path, state: "connecting", items: {} };
}

async function follow(path, ended, tell) {
  while (!ended.aborted) {
    const reason = await read(path, ended, tell);
    if (ended.aborted) return;
    if (reason) {
      tell({ state: "refused", reason });
      return;
    }
    tell({ state: "lost" });
    await new Promise((wake) => setTimeout(wake, RETRY_MS));
  }
}

// Reads one stream until it ends. Returns the reason if the request was rejected and a retry is pointless.
async function read(path, ended, tell) {
  const attempt = new AbortController();
  const stop = () => attempt.abort();
  ended.addEventListener("abort", stop);
  let silence = setTimeout(stop, SILENCE_MS);
  try {
    const answer = await fetch(`events/${path}`, { headers: passHeader(), signal: attempt.signal });
    if (!answer.ok) {
      if (answer.status >= 500) return "";
      const said = await answer.json().catch(() => ({}));
      if (answer.status === 401) forgetPass();
      return { code: answer.status, text: said.error ?? `the router responded with HTTP ${answer.status}` };
    }
    let items = {};
    for await (const changes of events(answer.body)) {
      clearTimeout(silence);
      silence = setTimeout(stop, SILENCE_MS);
      items = { ...items, ...changes };
      for (const name in changes) if (changes[name] === null) delete items[name];
      tell({ state: "live", items, at: Date.now() });
    }
  } catch {
    // The connection failed. The caller reconnects.
  } finally {
    clearTimeout(silence);
    ended.removeEventListener("abort", stop);
  }
  return "";
}

export async function* events(body) {
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  let text = "";
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    const whole = (text + value).split("\n\n");
    text = whole.pop();
    for (const event of whole) yield JSON.parse(event.slice("data: ".length));
  }
}

// Whether an empty list means that there is nothing, and not that the leader has not responded.
export const isCurrent = ({ state, items }) => state === "live" && !items.cluster?.trouble;

// Returns the items whose names start with `word`, as [rest of the name, item].
export function itemsOf(items, word) {
  const start = `${word} `;
  return Object.entries(items)
    .filter(([name]) => name.startsWith(start))
    .map(([name, item]) => [name.slice(start.length), item]);
}
