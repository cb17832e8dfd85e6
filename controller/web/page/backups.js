// Backups by claim, the page of one claim's backups, and the targets, schedules and restores.

import { backUp, restore } from "./actions.js";
import { empty, h, more, named, section, table } from "./dom.js";
import { ago, bytes, capital, count, time } from "./format.js";
import { volumeLink } from "./journal.js";

/** Restores that are shown although they are done. */
const RECENT_RESTORES = 5;

const pill = (tone, text) => h(`span.pill.${tone}`, text);
const problem = (text) => Boolean(text) && h("small.error", text);
const since = (iso) => h("span", { title: iso && time(Date.parse(iso)) }, iso ? ago(Date.parse(iso)) : "never");
const verified = (backup) => (backup.damaged ? "failed" : backup.verifiedTime ? since(backup.verifiedTime) : "not yet");

function flaws({ damaged, misdated, lostBlocks }) {
  return [
    damaged && problem("damaged in the target"),
    misdated && problem("taken with a wrong clock"),
    lostBlocks > 0 && problem(`${count(lostBlocks, "block")} lost`),
  ];
}

/** The schedule that has taken the newest scheduled backup of a listing, if it still exists. */
function scheduleOf(state, listing) {
  const name = listing.backups.find((backup) => backup.schedule)?.schedule;
  return state.backups.schedules.find((schedule) => schedule.name === name && schedule.spec.target === listing.target);
}

/** Why the last backup of `claim` has failed, for each schedule in which it has. */
function failures(state, claim) {
  return state.backups.schedules.flatMap(({ name, status }) =>
    (status?.steps ?? []).filter((step) => step.error && step.claims?.[claim]).map((step) => problem(`schedule ${name}: ${step.error}`)));
}

function listedRow(state, listing) {
  const [newest] = listing.backups;
  const damaged = listing.backups.filter((backup) => backup.damaged).length;
  const exists = state.volumes.some((volume) => volume.label === listing.claim);
  const schedule = exists && scheduleOf(state, listing);
  return h("tr",
    named(h("a", { href: `#/backups/${listing.name}` }, listing.claim),
      h("small", `${count(listing.count, "backup")} in ${listing.target}${exists ? "" : " · not in this cluster"}`),
      damaged > 0 && problem(`${count(damaged, "backup")} damaged`),
      failures(state, listing.claim)),
    h("td", since(newest.time), flaws(newest)),
    h("td.quiet.optional", bytes(newest.dataBytes)),
    h("td.quiet.optional", verified(newest)),
    h("td.actions", schedule && backUp(state, schedule, listing.claim), restore(state, listing, exists)));
}

/** A volume that no target lists. It may have been backed up from outside the cluster. */
const unlistedRow = (state, volume) =>
  h("tr",
    named(volumeLink(state, volume.id), failures(state, volume.label)),
    volume.backup_unix_ms ? h("td", ago(volume.backup_unix_ms)) : h("td.fewer", "no backup"),
    h("td.quiet.optional", "–"),
    h("td.quiet.optional", "–"),
    h("td"));

function claims(state) {
  const listed = new Set(state.backups.listings.map((listing) => listing.claim));
  const rows = [
    ...state.backups.listings.map((listing) => ({ name: listing.claim, draw: () => listedRow(state, listing) })),
    ...state.volumes.filter((volume) => !listed.has(volume.label)).map((volume) => ({ name: volume.label, draw: () => unlistedRow(state, volume) })),
  ].sort((a, b) => a.name.localeCompare(b.name));
  if (!rows.length) return empty("No volumes and no backups.");
  const heads = [state.session.kubernetes ? "Claim" : "Volume", "Last backup", h("th.optional", "Data"), h("th.optional", "Verified"), h("th")];
  return [table(heads, rows.slice(0, state.rows).map((row) => row.draw())), more(state, rows)];
}

function targetRow({ name, spec, status = {} }) {
  const { nfs, persistentVolumeClaim } = spec.directory ?? {};
  const location = spec.url ?? (nfs ? `${nfs.server}:${nfs.path}` : `claim ${persistentVolumeClaim.claimName}`);
  // A new target has no repository to list yet.
  const error = status.error || (status.initializedGeneration > 0 && status.listing?.error);
  return h("tr",
    named(name, h("small", location), problem(error)),
    h("td", error ? pill("bad", "failing") : status.state === "Ready" ? pill("good", "ready") : pill("none", "testing")),
    h("td.quiet.optional", since(status.lastVerifiedTime)),
    h("td.quiet.optional", since(status.listing?.time)));
}

const SCHEDULE_TONES = { Running: "busy", Failing: "bad", Suspended: "none" };

const scheduleRow = (state, schedule) => {
  const { name, spec, status = {} } = schedule;
  return h("tr",
    named(name, h("small", `${spec.schedule} ${spec.timeZone ?? "UTC"} to ${spec.target}`), problem(status.error), problem(status.warning)),
    h("td.state", status.state && pill(SCHEDULE_TONES[status.state] ?? "good", status.state.toLowerCase()), h("small", status.progress)),
    h("td.quiet", since(status.lastSuccessTime)),
    h("td.quiet.optional", time(Date.parse(status.nextTime))),
    h("td.actions", backUp(state, schedule)));
};

function restores(all) {
  const isDone = (one) => one.status?.phase === "Done";
  const shown = [...all.filter((one) => !isDone(one)), ...all.filter(isDone).slice(0, RECENT_RESTORES)];
  const row = ({ created, spec, status = {} }) =>
    h("tr",
      named(spec.into, spec.into !== spec.claim && h("small", `from ${spec.claim}`)),
      h("td", pill(status.error ? "bad" : status.phase === "Done" ? "good" : "busy", (status.phase ?? "Pending").toLowerCase())),
      h("td.quiet.optional", time(Date.parse(created))),
      h(status.error ? "td.wraps.error" : "td.wraps", capital(status.error || status.message || "")));
  return shown.length > 0 && section("Restores", null, table(["Claim", "State", h("th.optional", "Requested"), "Progress"], shown.map(row)));
}

function overview(state) {
  const { targets, schedules } = state.backups;
  const advice = state.session.kubernetes
    ? "No BackupTarget. See docs/tasks/backups/schedule.md to create one."
    : "Without Kubernetes, the cluster knows no target. Use “holdfast backup list”.";
  return [
    restores(state.backups.restores),
    section("Backups", null, claims(state)),
    schedules.length > 0 && section("Schedules", null,
      table(["Schedule", "State", "Last success", h("th.optional", "Next run"), h("th")], schedules.map((one) => scheduleRow(state, one)))),
    section("Targets", null,
      targets.length ? table(["Target", "State", h("th.optional", "Verified"), h("th.optional", "Listed")], targets.map(targetRow)) : empty(advice)),
  ];
}

function detail(state, name) {
  const listing = state.backups.listings.find((one) => one.name === name);
  if (!listing) return empty("There are no such backups. They may have been deleted.");
  const exists = state.volumes.some((volume) => volume.label === listing.claim);
  const schedule = exists && scheduleOf(state, listing);
  const row = (backup) =>
    h("tr",
      h("th", { scope: "row" }, time(Date.parse(backup.time)), flaws(backup)),
      h("td.quiet", since(backup.time)),
      h("td.quiet.optional", `${bytes(backup.dataBytes)} of ${bytes(backup.sizeBytes)}`),
      h("td.quiet.optional", verified(backup)),
      h("td.quiet.optional.state", backup.schedule ?? "manual", backup.cluster && h("small", `cluster ${backup.cluster.slice(0, 8)}`)),
      h("td.quiet.optional", backup.id),
      h("td.actions", restore(state, listing, exists, backup)));
  const heads = ["Time", "Age", ...["Data", "Verified", "Taken by", "ID"].map((head) => h("th.optional", head)), h("th")];
  return [
    h("section",
      h("div.head",
        h("div", h("h1", listing.claim), h("small", `${count(listing.count, "backup")} in ${listing.target}`), failures(state, listing.claim)),
        h("div.buttons", schedule && backUp(state, schedule, listing.claim))),
      table(heads, listing.backups.slice(0, state.rows).map(row)),
      more(state, listing.backups)),
    restores(state.backups.restores.filter((one) => one.spec.claim === listing.claim)),
  ];
}

/** All backups, or those of the listing `name`. */
export function backups(state, name) {
  if (state.backups?.error) return empty(`The backups cannot be shown: ${state.backups.error}.`);
  return state.backups && (name ? detail(state, name) : overview(state));
}
