// Fetches data periodically while its component is shown and the tab is visible.

import { useEffect, useState } from "./vendor/preact.js";

// Returns { data, error }. After a failure, `data` is the last result. A change of `key` restarts the polling.
export function usePolled(fetchData, intervalMs, key) {
  const [result, setResult] = useState({});
  useEffect(() => {
    let timer;
    let stopped = false;
    const poll = async () => {
      if (!document.hidden) {
        const next = await fetchData().then(
          (data) => ({ data, error: "" }),
          (error) => ({ error: error.message }),
        );
        if (stopped) return;
        setResult((before) => ({ ...before, ...next }));
      }
      timer = setTimeout(poll, intervalMs);
    };
    poll();
    return () => {
      stopped = true;
      clearTimeout(timer);
    };
  }, [key]);
  return result;
}
