// The pass is the login token that `conveyor dashboard` appends to the URL when the routers require
// authentication. It is stored for this tab only, and is sent only to the router that served the page.

const KEY = `conveyor-pass ${location.pathname}`; // One proxy may serve several clusters.
const START = "#pass=";

export function takePass() {
  if (!location.hash.startsWith(START)) return false;
  const [pass, ...place] = location.hash.slice(START.length).split("#");
  sessionStorage.setItem(KEY, pass);
  history.replaceState(null, "", `#${place.join("#") || "/"}`);
  return true;
}

const knownPass = () => sessionStorage.getItem(KEY);

// Not `Authorization`, which a reverse proxy may need for its own login.
export const passHeader = () => (knownPass() ? { "x-conveyor-pass": knownPass() } : {});

export const forgetPass = () => sessionStorage.removeItem(KEY);

// Returns the URL of the current page on another router's dashboard.
export function elsewhere(url) {
  const pass = knownPass();
  return `${url}${pass ? `${START}${pass}` : ""}${location.hash || "#/"}`;
}
