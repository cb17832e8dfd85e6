// Cluster health, and the nodes with their disks. The server computes health; this file only
// decides whether it is too old to show.

import { drain } from "./actions.js";
import { bar, h, section } from "./dom.js";
import { bytes, capital, count, duration } from "./format.js";

/** Health that was verified longer ago than this is shown as unknown. */
const OLD_SECONDS = 10;
const TONES = { healthy: "good", degraded: "warn", "in danger": "bad", unknown: "none" };
const SIGNS = {
  good: "M6 12.5l4 4 8-9",
  warn: "M12 6v7m0 4.5v.1",
  bad: "M7 7l10 10M17 7L7 17",
  none: "M9 9a3 3 0 1 1 4.5 2.6q-1.5.9-1.5 2.4m0 4v.1",
};

/** Seconds since health was verified. Uses both clocks: the monotonic one stops during sleep, and the wall clock can be set back. */
function age({ overview, asked }) {
  if (!overview) return Infinity;
  return (overview.age_ms + Math.max(Date.now() - asked.calendar, performance.now() - asked.monotonic)) / 1e3;
}

export const isOld = (state) => age(state) > OLD_SECONDS;
/** Whether the nodes and volumes shown are recent and confirmed by a leader. */
export const isVerified = (state) => !isOld(state) && state.overview.confirmed;
export const healthName = (state) => (isOld(state) ? "unknown" : state.overview.health);
export const nodeName = (state, number) => state.overview.nodes.find((node) => node.node === number)?.name ?? `node ${number}`;

/** The health badge at the top of every page. */
export const badge = (state) => h(`a.pill.${TONES[healthName(state)]}`, { href: "#/", "aria-live": "polite" }, healthName(state));

function summary(state) {
  if (!state.overview) return "Nothing has been verified yet.";
  if (isOld(state)) return `This data is ${duration(age(state))} old and may be out of date.`;
  if (!isVerified(state)) return "No Raft leader has confirmed the data below. It may be out of date.";
  const { nodes } = state.overview;
  const up = nodes.filter((node) => node.state === "up").length;
  const when = age(state) < OLD_SECONDS / 3 ? "just now" : `${duration(age(state))} ago`;
  return `${up} of ${count(nodes.length, "node")} up · ${count(state.volumes.length, "volume")} · verified ${when}`;
}

const withCode = (text) => text.split("`").map((part, index) => (index % 2 ? h("code", part) : part));

export function verdict(state) {
  const tone = TONES[healthName(state)];
  const reasons = isOld(state) ? [{ health: "unknown", text: state.problem ?? "waiting for a response" }] : state.overview.reasons;
  const consequence = ({ text, next }) => h("small", withCode(`→ ${capital(text)}. ${next}`));
  const reason = ({ health, text, cause, next, claims, pods, consequences = [] }) =>
    h(`li.${TONES[health]}`, capital(text),
      next && h("small", withCode(`${cause} ${next}`)),
      claims && h("small", `Claims: ${claims}.`, pods && ` Pods: ${pods}.`),
      consequences.map(consequence));
  return h(`div.verdict.${tone}`,
    h("svg", { viewBox: "0 0 24 24", "aria-hidden": true }, h("path", { d: SIGNS[tone] })),
    h("div", h("h1", capital(healthName(state))), h("p.quiet", summary(state)), reasons.length > 0 && h("ul", reasons.map(reason)),
      state.overview?.left_out && h("small", `Pods and claims were not checked: ${state.overview.left_out}`),
      isVerified(state) && state.overview.backups.map((line) => h("small", withCode(capital(line))))));
}

function disk(node, pool) {
  const reported = pool.used_bytes != null;
  const usage = reported ? `${bytes(pool.used_bytes)} of ${bytes(pool.bytes)} used` : `Disk of ${bytes(pool.bytes)}, usage unknown`;
  const note = pool.state !== "in service" ? h("span.pill.bad", pool.state) : pool.mode !== "active" && h("span.pill.warn", pool.mode);
  return h("div.pool",
    bar("meter", `Disk of ${node.name} at ${pool.path}`, reported && pool.bytes ? pool.used_bytes / pool.bytes : 0),
    h("div.head",
      h("p", pool.bytes > 0 && usage,
        h("small", pool.class ? `${pool.path} · class ${pool.class}` : pool.path),
        h("small", `${bytes(pool.provisioned_bytes)} provisioned for ${count(pool.replicas, "replica")}`)),
      note));
}

function card(state, node) {
  const tone = node.state === "down" ? "bad" : TONES[node.health];
  const facts = [node.role, node.zone].filter(Boolean);
  return h("article.card.node", { "aria-label": node.name },
    h("div.head", h("h3", node.name), h("span.quiet", facts.join(" · ")), h(`span.pill.${tone}`, node.state)),
    node.pools.length === 0 ? h("p.quiet", "No pool") : node.pools.map((pool) => disk(node, pool)),
    node.replicas > 0 && h("div", drain(state, node)));
}

export const nodes = (state) => section("Nodes and disks", null, h("div.cards", state.overview.nodes.map((node) => card(state, node))));
