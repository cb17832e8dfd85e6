// Failover timelines and events.

import { nodeName } from "./cluster.js";
import { empty, h, table } from "./dom.js";
import { time } from "./format.js";

const STEPS = {
  last_heartbeat: "Last heartbeat",
  node_down: "Node declared down",
  fenced: "Volume fenced",
  sealed: "Surviving replica sealed",
  pod_deleted: "Pod deleted",
  attached: "Attached elsewhere",
  first_write: "First write",
};

/** A link to a volume, or its former name if it no longer exists. */
export function volumeLink(state, id, former = id.slice(0, 8)) {
  const volume = state.byId.get(id);
  return volume ? h("a", { href: `#/volumes/${id}` }, volume.label) : former;
}

function timeline(state, { volume_id, from, to, begun_ms, steps }) {
  const whole = Math.max(0.001, ...steps.map((step) => step.seconds));
  const percent = (seconds) => `${Math.max(0, (100 * seconds) / whole)}%`;
  const row = ({ step, seconds }, index) => {
    // Steps are timed by different nodes, whose clocks may disagree.
    const since = Math.min(seconds, steps[index - 1]?.seconds ?? 0);
    return h("li",
      h("span", STEPS[step]),
      h("div", h("i", { style: `margin-left:${percent(since)};width:${percent(seconds - since)}` })),
      h("b", `${seconds.toFixed(2)} s`));
  };
  const way = [from && `from ${nodeName(state, from)}`, to && `to ${nodeName(state, to)}`].filter(Boolean).join(" ");
  return h("article.card.timeline",
    h("div.head", h("h3", volumeLink(state, volume_id)), h("span.quiet", way), h("small", time(begun_ms))),
    h("ol", steps.map(row)),
    steps[0].step !== "last_heartbeat" && h("small", "The node's last heartbeat was not recorded: the outage began before the first step."));
}

export const failovers = (state, list) =>
  list.length ? list.map((failover) => timeline(state, failover)) : empty("No failovers.");

export function events(state, list) {
  if (!list.length) return empty("No events.");
  return table(["Time", "Event", "Volume", "Node", "Message"], list.map((event) =>
    h("tr",
      h("td.quiet", time(event.unix_ms)),
      h("td", event.kind),
      h("td.name", volumeLink(state, event.volume_id, event.volume)),
      h("td", event.node),
      h("td.wraps", event.message))));
}
