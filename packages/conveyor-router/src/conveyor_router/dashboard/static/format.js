// Formats numbers, times and states for display.

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const tenths = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });
const short = new Intl.NumberFormat("en", { notation: "compact", maximumFractionDigits: 1 });

export const count = (number) => (number == null ? "–" : whole.format(number));

// A count is only a lower bound while a sidecar is not reporting.
export const lowerBound = (number, known) => (known ? count(number) : number ? `${count(number)}+` : "unknown");

// Very low rates are shown per minute, so that they do not round to zero.
const isTrickle = (number) => number > 0 && number < 0.1;

export function rate(number) {
  if (number == null) return "–";
  return isTrickle(number) ? `${tenths.format(number * 60)}/min` : `${(number < 10 ? tenths : whole).format(number)}/s`;
}

// Compact forms for the graph.
export const shortCount = (number) => short.format(number);
export const shortRate = (number) => (number == null ? "" : isTrickle(number) ? rate(number) : `${short.format(number)}/s`);

export function size(bytes) {
  const unit = Math.min(4, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  return `${tenths.format(bytes / 1024 ** unit)} ${["B", "KiB", "MiB", "GiB", "TiB"][unit]}`;
}

export function duration(seconds) {
  for (const [unit, length] of [["d", 86400], ["h", 3600], ["min", 60]])
    if (seconds >= 2 * length) return `${Math.floor(seconds / length)} ${unit}`;
  return `${Math.max(0, Math.floor(seconds))} s`;
}

// Formats a duration that can range from milliseconds to days.
export function span(seconds) {
  if (seconds == null) return "–";
  if (seconds < 1) return `${Math.round(seconds * 1000)} ms`;
  return seconds < 10 ? `${tenths.format(seconds)} s` : duration(seconds);
}

export const ago = (moment) => (moment ? duration((Date.now() - Date.parse(moment)) / 1000) : "–");

export const until = (moment) => duration((Date.parse(moment) - Date.now()) / 1000);

export const clock = (moment) => new Date(moment).toLocaleTimeString();

// Includes milliseconds, to distinguish records that arrive close together.
export const exactClock = (moment) =>
  new Date(moment).toLocaleTimeString("en-GB", EXACTLY);

const EXACTLY = { hour: "2-digit", minute: "2-digit", second: "2-digit", fractionalSecondDigits: 3 };

// States from worst to best, with the color class of each.
const TONES = {
  Failed: "bad",
  Stuck: "bad",
  Unhealthy: "bad",
  Degraded: "warn",
  Pending: "warn",
  Unknown: "warn",
  Draining: "calm",
  Running: "good",
  Healthy: "good",
  Completed: "calm",
  Stopped: "calm",
};

export const toneOf = (state) => TONES[state] ?? "calm";

export function severity(state) {
  const place = Object.keys(TONES).indexOf(state);
  return place < 0 ? 99 : place;
}
