// The actions. Each one asks for confirmation in a dialog that explains its effect.

import { request } from "./api.js";
import { h, render } from "./dom.js";
import { bytes, capital, count, time } from "./format.js";

const GIB = 2 ** 30;
const NOTIFICATION_MS = 8_000;
let fading;

function notify(text) {
  const output = document.querySelector("output");
  output.textContent = text;
  clearTimeout(fading);
  fading = setTimeout(() => (output.textContent = ""), NOTIFICATION_MS);
}

/** Shows a confirmation dialog. `action` builds the request from the values of `fields`. */
function confirm({ question, consequence, fields, verb, action }) {
  const dialog = document.querySelector("dialog");
  const form = document.createElement("form");
  const draw = ({ busy = false, error }) =>
    render(form, [
      h("h2", { id: "question" }, question),
      h("p.quiet", consequence),
      fields,
      h("p.error", { role: "alert" }, error),
      h("div.buttons",
        h("button", { type: "button", onclick: () => dialog.close() }, busy ? "Hide" : "Cancel"),
        h("button.primary", { disabled: busy }, verb)),
    ]);
  const shown = () => dialog.open && form.isConnected;
  form.onsubmit = async (event) => {
    event.preventDefault();
    draw({ busy: true });
    try {
      const { outcome } = await request("actions", action(Object.fromEntries(new FormData(form))));
      if (shown()) dialog.close();
      notify(capital(outcome));
    } catch (error) {
      if (shown()) draw({ error: capital(error.message) });
      else notify(capital(error.message));
    }
  };
  draw({});
  dialog.replaceChildren(form);
  dialog.showModal();
}

const input = (label, name, more) => h("label", label, h("input", { name, required: true, autocomplete: "off", ...more }));
const choice = (label, name, options, chosen) =>
  h("label", label, h("select", { name }, options.map(([value, text]) => h("option", { value, selected: value === chosen }, text))));
const size = (value, min) => input("Size in GiB", "gib", { type: "number", step: "any", value, min });
const timestamp = () => new Date().toISOString().replace(/\D/g, "").slice(0, 14);
const inBytes = (gib) => Math.ceil(gib * 1024) * 2 ** 20;

/** A button that opens `dialog`, shown only to users who may operate. */
const button = (state, text, dialog, label) =>
  state.session.may_operate && h("button", { "aria-label": label, onclick: () => confirm(dialog()) }, `${text}…`);

const claim = () => ({
  question: "Create a volume?",
  consequence: "A PersistentVolumeClaim is created with your token. With Holdfast's own StorageClasses, the volume is provisioned when the first pod uses it.",
  fields: [
    input("Name", "name"),
    input("Namespace", "namespace", { value: "default" }),
    input("StorageClass", "class", { value: "holdfast-replicated" }),
    size(1, 0.001),
  ],
  verb: "Create",
  action: ({ gib, ...names }) => ({ action: "claim", ...names, size_bytes: inBytes(gib) }),
});

const bare = () => ({
  question: "Create a volume?",
  consequence: "Space is allocated as data is written. Each replica is on a different node.",
  fields: [input("Name", "name"), size(1, 0.001), choice("Replicas", "replicas", [1, 2, 3].map((n) => [n, n]), 2)],
  verb: "Create",
  action: ({ name, gib, replicas }) => ({ action: "create", name, size_bytes: inBytes(gib), replicas: Number(replicas) }),
});

export const create = (state) => button(state, "New volume", state.session.kubernetes ? claim : bare);

export const expand = (state, volume) =>
  button(state, "Expand", () => ({
    question: `Expand ${volume.label}?`,
    consequence: `Its size is ${bytes(volume.size_bytes)}. It stays in use, and cannot be shrunk afterwards.`,
    fields: size(Math.floor(volume.size_bytes / GIB) + 1, volume.size_bytes / GIB),
    verb: "Expand",
    action: ({ gib }) => ({ action: "expand", volume_id: volume.id, size_bytes: inBytes(gib) }),
  }));

export const snapshot = (state, volume) =>
  button(state, "Snapshot", () => ({
    question: `Take a snapshot of ${volume.label}?`,
    consequence: "The snapshot is crash-consistent, and uses space as the volume changes.",
    fields: input("Name", "name", { value: `${volume.label.split("/").pop()}-${timestamp()}` }),
    verb: "Take",
    action: ({ name }) => ({ action: "snapshot", volume_id: volume.id, name }),
  }));

export function revert(state, volume) {
  const own = state.snapshots.filter((one) => one.volume_id === volume.id && one.ready);
  return own.length > 0 && button(state, "Revert", () => ({
    question: `Revert ${volume.label} to a snapshot?`,
    consequence: "No pod may be using the volume. Its present data is kept as a new snapshot, so this can be undone.",
    fields: [
      choice("Revert to", "snapshot_id", own.map((one) => [one.snapshot_id, `${state.groupNames[one.group_id] ?? one.label} (${time(one.created_unix_ms)})`])),
      input("Keep the present data as", "undo_name", { value: `before-revert-${timestamp()}` }),
    ],
    verb: "Revert",
    action: (fields) => ({ action: "revert", volume_id: volume.id, ...fields }),
  }));
}

export const move = (state, volume) =>
  button(state, "Move a replica", () => {
    const holds = (node) => volume.replicas.some((replica) => replica.node === node.node);
    const options = (which) => state.overview.nodes.filter(which).map((node) => [node.node, node.name]);
    return {
      question: `Move a replica of ${volume.label}?`,
      consequence: "The old replica is removed only when the new one is in sync. The volume stays in use.",
      fields: [
        choice("From", "from", options(holds)),
        choice("To", "to", [[0, "choose automatically"], ...options((node) => !holds(node) && node.state === "up")]),
      ],
      verb: "Move",
      action: ({ from, to }) => ({ action: "move", volume_id: volume.id, from: Number(from), to: Number(to) }),
    };
  });

export const drain = (state, node) =>
  button(state, "Drain node", () => ({
    question: `Drain all disks of ${node.name}?`,
    consequence: `${count(node.replicas, "replica")} will be rebuilt on other nodes and then removed from this one. Volumes stay in use, and its pools stay cordoned.`,
    verb: "Drain",
    action: () => ({ action: "drain", node: node.node }),
  }), `Drain ${node.name}`);

/** Runs a schedule at once. `claim` is the one for which the user wants that, if any. */
export const backUp = (state, schedule, claim) =>
  !schedule.spec.suspend && button(state, "Back up now", () => ({
    question: `Run the schedule ${schedule.name} now?`,
    consequence: `All claims of the schedule are backed up to ${schedule.spec.target}. These backups count towards its retention.`,
    verb: "Back up",
    action: () => ({ action: "backup", schedule: schedule.name }),
  }), `Back up ${claim ?? schedule.name} now`);

/** Restores a backup of a listing, by default its newest. `exists` says whether the cluster has that claim. */
export const restore = (state, listing, exists, chosen) =>
  listing.claim.includes("/") && button(state, "Restore", () => ({
    question: `Restore ${listing.claim}?`,
    consequence: "The backup goes into a new volume. A claim that is restored in place gets that volume once no pod uses it, and its present data are kept under another claim.",
    fields: [
      choice("Backup", "backup", [["", "the newest"], ...listing.backups.map((one) => [one.id, `${time(Date.parse(one.time))} (${one.id})`])], chosen?.id ?? ""),
      exists && choice("Where", "in_place", [["", "into a new claim"], ["yes", "in place"]], ""),
      input(exists ? "New claim, unless in place" : "New claim", "into",
        { value: exists ? `${listing.claim}-restored` : listing.claim, pattern: ".+/.+", title: "NAMESPACE/NAME" }),
    ],
    verb: "Restore",
    action: ({ backup, into, in_place }) =>
      ({ action: "restore", target: listing.target, claim: listing.claim, backup: backup || null, into: in_place ? listing.claim : into, in_place: Boolean(in_place) }),
  }), chosen ? `Restore backup ${chosen.id}` : `Restore ${listing.claim}`);
