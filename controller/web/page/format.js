// Formats numbers, sizes and times for display.

/** Three significant digits. */
export const number = (value) => (value >= 100 ? Math.round(value) : Number(value.toPrecision(3))).toLocaleString("en");

export function bytes(value) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), units.length - 1);
  return `${number(value / 1024 ** power)} ${units[power]}`;
}

export function latency(seconds) {
  if (seconds < 1e-3) return `${number(seconds * 1e6)} µs`;
  return seconds < 1 ? `${number(seconds * 1e3)} ms` : `${number(seconds)} s`;
}

export function duration(seconds) {
  if (seconds < 120) return `${Math.round(seconds)} s`;
  if (seconds < 3600) return `${Math.round(seconds / 60)} min`;
  return seconds < 3 * 86400 ? `${Number((seconds / 3600).toFixed(1))} h` : `${Math.round(seconds / 86400)} days`;
}

/** The age of a moment. A clock that is less than a minute ahead of the browser's is not worth reporting. */
export function ago(unixMs) {
  const seconds = (Date.now() - unixMs) / 1e3;
  return seconds < -60 ? `in ${duration(-seconds)}` : `${duration(Math.max(seconds, 0))} ago`;
}

/** Local time, with the date unless that is today. */
export function time(unixMs) {
  if (!unixMs) return "–";
  const date = new Date(unixMs);
  const clock = date.toTimeString().slice(0, 8);
  return date.toDateString() === new Date().toDateString() ? clock : `${date.toDateString().slice(4)} ${clock}`;
}

export const count = (n, one, many = `${one}s`) => `${number(n)} ${n === 1 ? one : many}`;

export const capital = (text) => text.charAt(0).toUpperCase() + text.slice(1);
