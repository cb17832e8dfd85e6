// The volume list with a column of replicas for each node, the page of a single volume, and
// snapshots.

import { expand, create, move, revert, snapshot } from "./actions.js";
import { chart } from "./chart.js";
import { nodeName } from "./cluster.js";
import { bar, empty, h, more, named, section, table } from "./dom.js";
import { ago, bytes, count, duration, latency, number, time } from "./format.js";
import { events, failovers, volumeLink } from "./journal.js";

/** Rows shown until the user asks for more. */
export const ROWS = 50;
/** Seconds that a chart can span. */
export const RANGES = [300, 3600, 4 * 3600];
/** With more nodes than this, each replica is labelled with its node's name instead of having a column. */
const COLUMNS = 7;
const TONES = { "in sync": "good", rebuilding: "busy", creating: "busy", stale: "warn", down: "bad", failed: "bad" };

function chip(volume, replica, name) {
  const text = [name, replica.status, replica.leaving && "leaving"].filter(Boolean).join(", ");
  return h(`span.pill.${TONES[replica.status] ?? "none"}${replica.node === volume.attached_node ? ".serves" : ""}`, text);
}

function replicas(state, volume) {
  const { nodes } = state.overview;
  if (nodes.length > COLUMNS) return h("td.chips", volume.replicas.map((replica) => chip(volume, replica, nodeName(state, replica.node))));
  const held = nodes.map((node) => volume.replicas.findLast((replica) => replica.node === node.node));
  const [first, last] = [held.findIndex(Boolean), held.findLastIndex(Boolean)];
  return held.map((replica, index) => {
    const wires = (first < index && index <= last ? ".left" : "") + (first <= index && index < last ? ".right" : "");
    return h(`td.replica${wires}`, replica && chip(volume, replica));
  });
}

function progress(state, { kind, node, done_bytes, total_bytes, bytes_per_second, seconds_left }) {
  const name = node ? `${kind} to ${nodeName(state, node)}` : kind;
  const pace = seconds_left == null ? "" : ` · ${bytes(bytes_per_second)}/s · ${duration(seconds_left)} left`;
  return h("tr.task", h("td", { colspan: 7 + COLUMNS },
    bar("progressbar", name, total_bytes ? done_bytes / total_bytes : 0),
    h("small", `${name}: ${bytes(done_bytes)} of ${bytes(total_bytes)}${pace}`)));
}

const SPACE = { used_bytes: "Used", shared_bytes: "Shared", exclusive_bytes: "Freed if deleted" };
const spaceHeads = () => Object.values(SPACE).map((name) => h("th.optional.space", { title: "On each replica" }, name));
const spaceCells = (state, id) => Object.keys(SPACE).map((key) => h("td.quiet.optional", state.space[id] ? bytes(state.space[id][key]) : "–"));

function row(state, volume, withSpace) {
  const where = volume.attached_node > 0 && h("small", ` on ${nodeName(state, volume.attached_node)}`);
  const migration = volume.migration && h("small", ` · ${volume.migration}`);
  const shared = volume.clients && h("small", ` · shared by ${count(volume.clients.length, "node")}`);
  return h("tr",
    named(volumeLink(state, volume.id), volume.trouble && h("small.error", volume.trouble)),
    h("td.quiet.optional", bytes(volume.size_bytes)),
    withSpace && spaceCells(state, volume.id),
    h("td.quiet.optional", volume.state, where, shared, migration),
    replicas(state, volume),
    h(volume.in_sync < volume.desired ? "td.fewer" : "td.quiet", `${volume.in_sync} of ${volume.desired}`));
}

export function matrix(state, volumes, withSpace = false) {
  if (!volumes.length) return empty("No volumes.");
  const { nodes } = state.overview;
  const columns = nodes.length > COLUMNS ? ["Where"] : nodes.map((node) => h("th.replica", node.name));
  const heads = ["Volume", h("th.optional", "Size"), ...(withSpace ? spaceHeads() : []), h("th.optional", "State"), ...columns, "Replicas"];
  const tasks = (volume) => state.overview.tasks.filter((task) => task.volume_id === volume.id).map((task) => progress(state, task));
  return table(heads, volumes.map((volume) => [row(state, volume, withSpace), tasks(volume)]));
}

export function list(state) {
  const sought = state.filter.toLowerCase();
  const words = (volume) => [volume.label, volume.name, volume.id, volume.state, ...volume.replicas.map((replica) => nodeName(state, replica.node))];
  const found = state.volumes.filter((volume) => !sought || words(volume).join(" ").toLowerCase().includes(sought));
  const search = h("input", {
    type: "search",
    value: state.filter,
    placeholder: "Name, node or state ( / )",
    "aria-label": "Find volumes",
    oninput: (event) => state.set({ filter: event.target.value }),
  });
  const tools = h("div.buttons", search, create(state));
  return section(count(found.length, "volume"), tools, matrix(state, found.slice(0, state.rows), true), more(state, found));
}

export function snapshots(state, all) {
  if (!all.length) return empty("No snapshots.");
  const rows = all.slice(0, state.rows).map((one) =>
    h("tr",
      named(h("span", { title: one.name }, state.groupNames[one.group_id] ?? one.label), h("small", one.origin)),
      h("td.name", volumeLink(state, one.volume_id, "deleted"), h("small", bytes(one.size_bytes))),
      h("td.quiet", time(one.created_unix_ms)),
      spaceCells(state, one.snapshot_id),
      h("td.state", !one.ready ? "creating" : one.degraded ? "ready, degraded" : "ready",
        one.lost_blocks > 0 && h("small.error", `${count(one.lost_blocks, "block")} lost`), h("small", `on ${one.nodes.join(", ")}`))));
  return [table(["Snapshot", "Volume", "Time", ...spaceHeads(), "State"], rows), more(state, all)];
}

function charts(state) {
  const range = (seconds) =>
    h("button", { "aria-pressed": String(state.range === seconds), onclick: () => state.set({ range: seconds }) }, duration(seconds));
  return section("Throughput and latency", h("div.buttons", RANGES.map(range)),
    state.history?.samples.length
      ? h("div.cards",
          chart(state, "Throughput", (value) => `${bytes(value)}/s`, { read_bytes: "read", write_bytes: "write" }),
          chart(state, "Mean latency", latency, { read_seconds: "read", write_seconds: "write", flush_seconds: "flush" }),
          chart(state, "Requests", (value) => `${number(value)}/s`, { reads: "read", writes: "write" }))
      : empty("No data yet. Statistics are collected while the volume is attached."));
}

const backup = ({ backup_unix_ms: at }) => (at ? `backed up ${ago(at)}` : "no backup");

export function detail(state, id) {
  const volume = state.byId.get(id);
  if (!volume) return empty("There is no such volume. It may have been deleted.");
  const its = (all) => all.filter((one) => one.volume_id === id);
  return [
    h("section",
      h("div.head",
        h("div", h("h1", volume.label), h("small", `${bytes(volume.size_bytes)} · ${volume.state} · ${backup(volume)} · ${id}`),
          state.pods.length > 0 && h("small", `Used by pod ${state.pods.join(", ")}`)),
        h("div.buttons", [expand, snapshot, revert, move].map((action) => action(state, volume)))),
      matrix(state, [volume], true)),
    volume.clients && section("Clients", null, table(["Node"], volume.clients.map((client) => h("tr", h("td", client))))),
    charts(state),
    section("Snapshots", null, snapshots(state, its(state.snapshots))),
    section("Failovers", null, failovers(state, its(state.failovers))),
    section("Events", null, events(state, its(state.events))),
  ];
}
