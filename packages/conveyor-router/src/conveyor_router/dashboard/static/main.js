// The application shell: navigation, cluster health and connection status.

import { html, render, useEffect, useState } from "./vendor/preact.js";
import { Cluster } from "./cluster.js";
import { elsewhere, takePass } from "./pass.js";
import { Pipeline } from "./pipeline.js";
import { Pipelines } from "./pipelines.js";
import { Sidecars } from "./sidecars.js";
import { useStream } from "./stream.js";
import { clock } from "./format.js";

const PAGES = [
  ["", "Pipelines"],
  ["sidecars", "Sidecars"],
  ["cluster", "Cluster"],
];

function useRoute() {
  const here = () => location.hash.replace(/^#?\/?/, "").split("/").map(decodeURIComponent);
  const [place, setPlace] = useState(here);
  useEffect(() => {
    const moved = () => setPlace(here());
    addEventListener("hashchange", moved);
    return () => removeEventListener("hashchange", moved);
  }, []);
  return place;
}

function pageOf([first, namespace, name, stage, view]) {
  if (first === "cluster") return { stream: "cluster", title: "Cluster", Page: Cluster };
  if (first === "sidecars") return { stream: "sidecars", title: "Sidecars", Page: Sidecars };
  if (first === "pipelines" && name) {
    const stream = `pipelines/${encodeURIComponent(namespace)}/${encodeURIComponent(name)}`;
    return { stream, title: name, Page: Pipeline, id: `${namespace}/${name}`, stage, view };
  }
  return { stream: "pipelines", title: "Pipelines", Page: Pipelines };
}

function Dashboard() {
  const place = useRoute();
  const { stream, title, Page, ...rest } = pageOf(place);
  const seen = useStream(stream);
  useEffect(() => {
    document.title = `${title} · Conveyor`;
  }, [title]);
  const here = place[0] === "pipelines" ? "" : place[0];
  return html`<a class="skip" href="#main" onClick=${skip}>Skip to content</a>
    <header class="top">
      <a class="brand" href="#/"><img src="static/icon.svg" alt="" width="24" height="24" />Conveyor</a>
      <nav aria-label="Pages">
        ${PAGES.map(
          ([path, name]) =>
            html`<a href="#/${path}" aria-current=${path === here ? "page" : null}>${name}</a>`,
        )}
      </nav>
      <${Health} seen=${seen} />
    </header>
    <${Notice} seen=${seen} />
    <main id="main" tabindex="-1">
      ${seen.state === "refused"
        ? html`<${Refused} reason=${seen.reason} />`
        : html`<${Page} key=${stream} seen=${seen} ...${rest} />`}
    </main>`;
}

function skip(event) {
  event.preventDefault();
  document.getElementById("main").focus();
}

// Shows the current leader in the header of every page.
function Health({ seen }) {
  const cluster = seen.items.cluster;
  if (seen.state !== "live" || !cluster) return html`<span class="health">${seen.state === "lost" ? "Disconnected" : ""}</span>`;
  const well = cluster.leader && !cluster.hindrance;
  return html`<a class="health" href="#/cluster">
    <span class="state ${well ? "good" : "bad"}"><span class="dot" aria-hidden="true"></span></span>
    ${cluster.leader ? html`<span class="long">Leader: router </span>${cluster.leader}` : "No leader"}
  </a>`;
}

// A banner on every page for a lost connection or a cluster-wide problem such as a lost quorum.
function Notice({ seen }) {
  const cluster = seen.items.cluster;
  if (seen.state === "lost") {
    const own = `${location.origin}${location.pathname}`;
    const others = (cluster?.members ?? []).filter((one) => one.dashboard_url && one.dashboard_url !== own);
    return html`<div class="notice bad" role="alert">
      <p>
        Lost the connection to this router. Reconnecting…
        ${seen.at && ` Showing data from ${clock(seen.at)}.`}
      </p>
      ${others.length > 0 &&
      html`<p>
        Switch to another router:${" "}
        ${others.map((one) => html`<a key=${one.node_id} href=${elsewhere(one.dashboard_url)}>router ${one.node_id}</a> `)}
      </p>`}
    </div>`;
  }
  const said = cluster?.hindrance || cluster?.trouble;
  if (!said) return null;
  return html`<div class="notice ${cluster.hindrance ? "bad" : "warn"}" role="alert">
    <p>${cluster.hindrance ? "" : "Data from the leader may be out of date: "}${said}</p>
    ${cluster.remedy && html`<p>${cluster.remedy}</p>`}
  </div>`;
}

function Refused({ reason }) {
  return html`<section class="refused">
    <h1>${reason.code === 401 ? "Login required" : reason.code === 403 ? "Access denied" : "Request rejected"}</h1>
    <p>${reason.text}</p>
    ${reason.code === 401 &&
    html`<p>Run <code>conveyor dashboard</code> on a machine where you are logged in, and open the URL that it prints.</p>`}
  </section>`;
}

takePass();
// Pasting a URL with a pass into this tab changes only the fragment, which does not reload the page.
addEventListener("hashchange", () => takePass() && location.reload());
render(html`<${Dashboard} />`, document.body);
