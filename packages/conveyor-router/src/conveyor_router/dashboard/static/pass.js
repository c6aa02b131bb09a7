// The pass that `conveyor dashboard` puts behind the address, where routers ask who looks. It stays
// in this tab, and is sent nowhere but to the router that this page came from.

const KEY = `conveyor-pass ${location.pathname}`; // one proxy may serve several clusters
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

// The same place at another router's dashboard.
export function elsewhere(url) {
  const pass = knownPass();
  return `${url}${pass ? `${START}${pass}` : ""}${location.hash || "#/"}`;
}
