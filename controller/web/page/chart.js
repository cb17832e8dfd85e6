// Time series charts. A sample spans the interval in which it was measured; intervals without a
// sample stay empty.

import { h } from "./dom.js";
import { duration, time } from "./format.js";

const WIDTH = 1000;
const HEIGHT = 100;

function line(samples, key, x, y) {
  let reached;
  return samples.filter((sample) => sample[key] != null).map((sample) => {
    const start = sample.from_ms === reached ? "V" : `M${x(sample.from_ms)} `;
    reached = sample.until_ms;
    return `${start}${y(sample[key])}H${x(sample.until_ms)}`;
  }).join("");
}

/** The last `state.range` seconds of `state.history`; `series` maps keys of its samples to their names. */
export function chart(state, title, format, series) {
  const span = state.range * 1e3;
  const start = state.history.now_ms - span;
  const samples = state.history.samples.filter((sample) => sample.until_ms > start);
  const keys = Object.keys(series);
  const top = Math.max(0, ...samples.flatMap((sample) => keys.map((key) => sample[key] ?? 0)));
  const x = (at) => Math.max(0, ((at - start) / span) * WIDTH).toFixed(1);
  const y = (value) => (HEIGHT * (1 - value / (top || 1))).toFixed(1);
  const pointed = state.pointer == null ? null : start + state.pointer * span;
  const shown = pointed ? samples.find((sample) => sample.from_ms <= pointed && pointed <= sample.until_ms) : samples.at(-1);
  return h("figure.card",
    h("div.head", h("h3", title), h("small", shown ? `at ${time(pointed ?? shown.until_ms)}` : "not measured")),
    h("small", top ? format(top) : "0"),
    h("svg",
      {
        viewBox: `0 0 ${WIDTH} ${HEIGHT}`,
        preserveAspectRatio: "none",
        role: "img",
        "aria-label": `${title}, at most ${format(top)}`,
        onpointermove: (event) => state.set({ pointer: event.offsetX / event.currentTarget.clientWidth }),
        onpointerleave: () => state.set({ pointer: null }),
      },
      h("path.grid", { d: [0, HEIGHT / 2, HEIGHT].map((at) => `M0 ${at}H${WIDTH}`).join("") + (pointed ? `M${x(pointed)} 0V${HEIGHT}` : "") }),
      keys.map((key, index) => h(`path.series${index}`, { d: line(samples, key, x, y) }))),
    h("div.head", h("small", `${duration(state.range)} ago`), h("small", "now")),
    h("figcaption", keys.map((key, index) => h(`span.series${index}`, `${series[key]} `, h("b", shown?.[key] == null ? "–" : format(shown[key]))))));
}
