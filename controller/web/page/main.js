// The application: its state, polling, login, and routing from the URL to a view.

import { create } from "./actions.js";
import { request, token } from "./api.js";
import { backups } from "./backups.js";
import { badge, isVerified, nodes, verdict, healthName } from "./cluster.js";
import { h, render, section } from "./dom.js";
import { capital, count } from "./format.js";
import { events, failovers } from "./journal.js";
import { RANGES, ROWS, detail, list, matrix, snapshots } from "./volumes.js";

/** Polling intervals: normally, and while a task such as a resync is running. */
const IDLE_MS = 2_000;
const BUSY_MS = 1_000;
const SPACE_MS = 5_000;
/** Number of volumes and events on the front page. */
const FRONT_PAGE_ROWS = 6;

const nothing = () => ({ session: null, overview: null, history: null, backups: null, space: {}, groupNames: {}, pods: [], volumes: [], byId: new Map(), snapshots: [], events: [], failovers: [] });
const state = {
  ...nothing(),
  filter: "",
  rows: ROWS,
  range: 3600,
  set(changes) {
    Object.assign(state, changes);
    draw();
  },
};

const all = (name, text) => h("a.quiet", { href: `#/${name}` }, `${text} →`);
const VIEWS = new Map(Object.entries({
  cluster: () => [
    nodes(state),
    section("Volumes",
      h("div.buttons", state.volumes.length > FRONT_PAGE_ROWS && all("volumes", `All ${count(state.volumes.length, "volume")}`), create(state)),
      matrix(state, state.volumes.slice(0, FRONT_PAGE_ROWS))),
    state.failovers.length > 0 && section("Last failover", all("failovers", "All failovers"), failovers(state, state.failovers.slice(0, 1))),
    section("Last events", all("events", "All events"), events(state, state.events.slice(0, FRONT_PAGE_ROWS))),
  ],
  volumes: (id) => (id ? detail(state, id) : list(state)),
  snapshots: () => section("Snapshots", null, snapshots(state, state.snapshots)),
  backups: (name) => backups(state, name),
  failovers: () => section("Failovers", null, failovers(state, state.failovers)),
  events: () => section("Events", null, events(state, state.events)),
}));

function route() {
  const [, view, id] = location.hash.split("/");
  return VIEWS.has(view) ? { view, id } : { view: "cluster" };
}

function signOut(problem) {
  token.forget();
  document.querySelector("dialog").close();
  state.set({ ...nothing(), problem });
}

function login() {
  const onsubmit = (event) => {
    event.preventDefault();
    token.set(event.target.elements.token.value.trim());
    state.set({ problem: null });
    follow();
  };
  const hint = state.kubernetes
    ? ["Use a Kubernetes token with the role ", h("code", "holdfast-viewer"), " or ", h("code", "holdfast-operator"), ": ",
       h("code", "kubectl create token ACCOUNT")]
    : ["Use the token in the controller's --web-token file. For a lab, ", h("code", "holdfast-lab status"), " prints a link that signs you in."];
  return h("form.card.login", { onsubmit },
    h("h1", "Sign in"),
    h("p.quiet", hint),
    h("label", "Token", h("input", { name: "token", type: "password", pattern: "[ -~]+", required: true, autofocus: true, autocomplete: "off" })),
    h("p.error", { role: "alert" }, state.problem && capital(state.problem)),
    h("button.primary", "Sign in"));
}

function switchTheme() {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  const other = (localStorage.getItem("theme") ?? system) === "dark" ? "light" : "dark";
  if (other === system) localStorage.removeItem("theme");
  else localStorage.setItem("theme", other);
  draw();
}

function draw() {
  const { view, id } = route();
  const inside = Boolean(token.get());
  const link = (name, index) =>
    h("a", { href: `#/${name}`, "aria-current": name === view && "page", title: `Key ${index + 1}` }, capital(name));
  document.title = inside ? `${capital(healthName(state))} · Holdfast` : "Holdfast";
  document.documentElement.style.colorScheme = localStorage.getItem("theme") ?? "";
  document.body.classList.toggle("old", inside && !isVerified(state));
  render(document.querySelector("header"), [
    h("a.brand", { href: "#/" }, h("img", { src: "icon.svg", alt: "" }), "Holdfast"),
    h("nav", inside && [...VIEWS.keys()].map(link)),
    h("div.buttons",
      inside && [badge(state), h("span.quiet.optional", state.session?.user.replace("system:serviceaccount:", ""))],
      h("button.theme", { onclick: switchTheme, "aria-label": "Dark or light", title: "Dark or light" }),
      inside && h("button", { onclick: () => signOut() }, "Sign out")),
  ]);
  render(document.querySelector("main"), inside
    ? [h("div", (view === "cluster" || !isVerified(state)) && verdict(state)), h("div.view", state.overview && VIEWS.get(view)(id))]
    : login());
}

/** The history of a volume, with new samples appended. The last sample may be sent again with a later end. */
async function measured(id) {
  const known = state.history?.samples ?? [];
  const { now_ms, samples } = await request(`history/${id}/${known.at(-1)?.until_ms ?? 0}`);
  const stays = (sample) => sample.from_ms !== samples[0]?.from_ms && sample.until_ms > now_ms - RANGES.at(-1) * 1e3;
  return { now_ms, samples: [...known.filter(stays), ...samples] };
}

/** Fetches what has changed since the last poll. The long lists are fetched only when their revision has changed. */
async function poll() {
  const asked = { calendar: Date.now(), monotonic: performance.now() };
  const [session, overview] = await Promise.all([state.session ?? request("session"), request("overview")]);
  const changed = (part) => overview.revisions[part] !== state.overview?.revisions[part] && request(part);
  const { view, id } = route();
  const [inventory, journal, history] = await Promise.all([changed("inventory"), changed("journal"), view === "volumes" && id ? measured(id) : null]);
  const byId = inventory ? new Map(inventory.volumes.map((volume) => [volume.id, volume])) : state.byId;
  return { session, overview, asked, problem: null, byId, history, ...inventory, ...journal };
}

let spaceDue = 0;

/** The names of the pods that use the volume whose page is open. */
async function podsOfVolume() {
  const claim = state.session?.kubernetes && state.byId.get(route().id)?.label;
  return claim && claim.includes("/") ? request(`pods/${claim}`).catch(() => []) : [];
}

/** Fetches the space of volumes and snapshots, and the names of groups and pods, if they are shown. A poll must not wait for all nodes or Kubernetes. */
async function refreshSpace() {
  if (!["volumes", "snapshots"].includes(route().view) || performance.now() < spaceDue) return;
  spaceDue = performance.now() + SPACE_MS;
  const [space, groupNames] = await Promise.all(["space", "group-names"].map((part) => request(part).catch(() => ({}))));
  state.set({ space, groupNames });
  const { id } = route();
  const pods = await podsOfVolume();
  if (route().id === id) state.set({ pods });
}

/** Fetches the backups if they are shown. They come from Kubernetes, whose failure must not hide the cluster's state. */
async function refreshBackups() {
  if (route().view !== "backups") return;
  const backups = await request("backups").catch((error) => ({ error: error.message }));
  if (token.get()) state.set({ backups });
}

let round = 0;

/** Polls until this function is called again. A hidden tab does not poll. */
async function follow() {
  const mine = ++round;
  const wanted = () => mine === round && token.get();
  while (wanted() && !document.hidden) {
    const pause = new Promise((resolve) => setTimeout(resolve, state.overview?.tasks.length ? BUSY_MS : IDLE_MS));
    const news = await poll().catch((error) => error);
    if (!wanted()) return;
    if ([401, 403].includes(news.status)) return signOut(news.message);
    state.set(news instanceof Error ? { problem: news.message } : news);
    refreshSpace();
    refreshBackups();
    await pause;
  }
}

function arrive() {
  // A lab's link carries the token in the fragment, which browsers never send to a server.
  const [, given] = location.hash.match(/^#token=(.+)/) ?? [];
  if (given) {
    token.set(given);
    history.replaceState(null, "", "#/");
  }
  state.set({ rows: ROWS, history: null, pods: [] });
  scrollTo(0, 0);
  follow();
}

addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  if (event.target.type === "search" && event.key === "Escape") return document.querySelector("main").focus();
  if (event.target.closest("input, dialog")) return;
  const view = event.key === "/" ? "volumes" : [...VIEWS.keys()][event.key - 1];
  if (!view) return;
  event.preventDefault();
  location.hash = `#/${view}`;
  draw();
  document.querySelector(event.key === "/" ? "[type=search]" : "main")?.focus();
});
addEventListener("hashchange", arrive);
document.addEventListener("visibilitychange", () => {
  draw();
  follow();
});
// Redraw even without responses, so that the age of the data stays correct.
setInterval(draw, 1_000);
arrive();
request("login").then(state.set, (error) => state.set({ problem: error.message }));
