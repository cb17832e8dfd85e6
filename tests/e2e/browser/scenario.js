// A user's session in the web UI of a new three-node lab. With $HOLDFAST_SCREENSHOTS, screenshots
// are saved in that directory.

const assert = require("node:assert/strict");
const { eventually, holdfast, lab, run, withPage } = require("./lab.js");

const DATABASE = "orders-db";
/** This name would be rendered in italics if names were interpreted as markup. */
const ODD = "<i>reports";

const verdict = (page, name) => page.getByRole("heading", { level: 1, name }).waitFor();
const row = (page, name) => page.getByRole("row").filter({ has: page.getByRole("rowheader", { name }) });
const replica = (page, volume, node) => row(page, volume).locator("td.replica").nth(node - 1);
const shows = (where, text) => where.getByText(text).first().waitFor();
const attach = (volume, node) => eventually(async () => (await holdfast("--on", node, "volume", "attach", volume)).device);
const write = (device, mib) => run("dd", "if=/dev/urandom", `of=${device}`, "bs=1M", `count=${mib}`, "oflag=direct", "conv=nocreat,fsync");

/** Takes a screenshot of the page down to the element `last`. */
async function screenshot(page, name, last = "main") {
  const directory = process.env.HOLDFAST_SCREENSHOTS;
  if (!directory) return;
  const { y, height } = await page.locator(last).boundingBox();
  const clip = { x: 0, y: 0, width: page.viewportSize().width, height: y + height + 26 };
  await page.screenshot({ path: `${directory}/web-${name}.png`, fullPage: true, clip });
}

/** Presses a button, fills in its dialog and confirms it. Returns the error message, or "". */
async function act(page, name, fields = {}) {
  await page.getByRole("button", { name }).click();
  const dialog = page.getByRole("dialog");
  for (const [label, value] of Object.entries(fields)) await dialog.getByLabel(label).fill(value);
  await dialog.locator(".primary").press("Enter");
  await page.locator("dialog:not([open]), dialog [role=alert]:not(:empty)").waitFor({ state: "attached" });
  await page.keyboard.press("Escape");
  return page.locator("dialog [role=alert]").textContent();
}

/** Retries, because a cluster on a busy machine may fail an action temporarily. */
const does = (...action) => eventually(async () => assert.equal(await act(...action), ""));

async function signsIn(page, { link }) {
  for (const [name, size, node] of [[DATABASE, "1GiB", 1], ["queue", "256MiB", 3], ["uploads", "512MiB", 2]]) {
    await holdfast("volume", "create", name, "--size", size, "--prefer", node);
  }
  await page.goto(new URL(link).origin);
  await page.getByLabel("Token").fill("not the token");
  await page.keyboard.press("Enter");
  await shows(page.getByRole("alert"), "not valid");
  await page.goto(link);
  await verdict(page, "Healthy");
  assert.doesNotMatch(page.url(), /token/);
}

async function seesANodeGoAndReturn(page, { hub }) {
  await write(await attach(DATABASE, 1), 1);
  await shows(row(page, DATABASE), "attached on n1");
  await shows(row(page, DATABASE), "2 of 2");
  await lab("cut", 1);
  await write(await attach(DATABASE, 2), 96);
  await verdict(page, "Degraded");
  await shows(page.getByRole("article", { name: "n1" }), "down");
  await shows(replica(page, DATABASE, 1), "down");
  await shows(row(page, DATABASE), "attached on n2");
  await shows(page.locator(".timeline", { hasText: "to n2" }), /First write\s*\d+\.\d\d s/);
  await page.emulateMedia({ colorScheme: "dark" });
  await screenshot(page, "degraded", "section:has(.replica)");
  await page.emulateMedia({ colorScheme: "light" });

  // Throttle the link until the page has shown the resync's progress.
  const throttle = (verb, ...how) => run("tc", "-n", hub, "qdisc", verb, "dev", "port1", "root", ...how);
  await throttle("add", "tbf", "rate", "32mbit", "burst", "128kb", "latency", "50ms");
  await lab("heal", 1);
  await shows(page, /resync to n1: .* of .*\/s · .* left/);
  await screenshot(page, "resync");
  await throttle("delete");
  await shows(replica(page, DATABASE, 1), "in sync");
  await verdict(page, "Healthy");
  await screenshot(page, "healthy", ".timeline");
}

async function findsAVolumeAndItsLoadByKeyboard(page) {
  const device = await attach("queue", 3);
  await page.keyboard.press("/");
  await page.keyboard.type("que");
  await page.getByRole("heading", { name: "1 volume" }).waitFor();
  for (const key of ["Tab", "Tab", "Enter"]) await page.keyboard.press(key);
  await page.getByRole("button", { name: "5 min" }).press("Space");
  await page.getByRole("img", { name: "Throughput" }).waitFor();
  await write(device, 8);
  await page.getByRole("img", { name: /Throughput, at most .* [KM]iB\/s/ }).waitFor();
  await page.getByRole("img", { name: /Mean latency, at most [1-9]/ }).waitFor();
  await screenshot(page, "volume");
}

async function acts(page) {
  await does(page, "Expand", { Size: "0.5" });
  assert.equal(Number(await run("blockdev", "--getsize64", await attach("queue", 3))), 2 ** 29);
  await does(page, "Snapshot", { Name: "monday" });
  await shows(row(page, "monday"), /^ready/);
  assert.match(await act(page, "Revert"), /while it is attached to n3/);
  await holdfast("volume", "detach", "queue");
  await does(page, "Revert", { "Keep the present": "tuesday" });
  await shows(row(page, "tuesday"), /^ready/);
  await attach("queue", 3);
  await shows(row(page, "monday"), /^0\sB$/);
  const vacant = 1 + (await row(page, "queue").locator("td.replica").allInnerTexts()).indexOf("");
  await does(page, "Move a replica");
  await shows(replica(page, "queue", vacant), "in sync");
  await row(page, "queue").locator(".pill").nth(2).waitFor({ state: "detached" });

  await page.keyboard.press("1");
  assert.match(await act(page, "New volume", { Name: "queue", Size: "2" }), /"queue" already exists/);
  await does(page, "New volume", { Name: ODD, Size: "0.125" });
  await row(page, ODD).waitFor();
  await does(page, "Drain n3");
  await shows(page.getByRole("article", { name: "n3" }), "0 replicas");

  await page.keyboard.press("6");
  await shows(page, "administrator requested to drain the disk of node n3: the disk is empty");
  await shows(page, /administrator requested to create the volume queue.*exists/);
  for (const what of ["expand the volume to 512 MiB", "take the snapshot monday", "move a replica off node n", `create the volume ${ODD}`, "drain"]) {
    await shows(page, `administrator requested to ${what}`);
  }
}

async function seesLongNamesOnALaptop(page) {
  const long = "generated-".padEnd(89, "0123456789abcdef");
  await holdfast("volume", "create", long, "--size", "64MiB");
  await eventually(() => holdfast("snapshot", "create", long, "--volume", long));
  await page.setViewportSize({ width: 1280, height: 800 });
  await page.getByRole("link", { name: "Volumes", exact: true }).click();
  await page.getByRole("searchbox").fill("");
  const tooWide = [];
  for (const view of ["Volumes", "Snapshots", "Backups", "Events"]) {
    await page.getByRole("link", { name: view, exact: true }).click();
    await page.getByRole("link", { name: view, exact: true }).and(page.locator("[aria-current]")).waitFor();
    await shows(page.getByRole("table"), long);
    const hidden = await page.locator(".scrolls").evaluateAll((all) => all.map((table) => table.scrollWidth - table.clientWidth));
    if (Math.max(...hidden) > 0) tooWide.push(`${view} by ${Math.max(...hidden)} px`);
  }
  assert.deepEqual(tooWide, []);
}

async function usesASmallDarkScreen(page) {
  const background = () => page.evaluate(() => getComputedStyle(document.documentElement).backgroundColor);
  const light = await background();
  await page.getByRole("button", { name: "Dark or light" }).click();
  assert.notEqual(await background(), light);
  await page.setViewportSize({ width: 375, height: 800 });
  for (const key of "654321") {
    await page.keyboard.press(key);
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 375, `view ${key}`);
  }
  await screenshot(page, "small");
}

async function seesStaleDataMarked(page, { controller }) {
  await verdict(page, "Healthy");
  process.kill(controller, "SIGSTOP");
  await verdict(page, "Unknown");
  await shows(page, /This data is .* old/);
  assert.doesNotMatch(await page.locator("body").innerText() + await page.title(), /healthy/i);
  // The controller responds again, but cannot reach a leader.
  await lab("cut", 3);
  process.kill(controller, "SIGCONT");
  await verdict(page, "In danger");
  await shows(page.locator("body.old"), "No Raft leader has confirmed");
  await screenshot(page, "unconfirmed");
}

withPage(async (page, where) => {
  const wrong = [];
  let loads = 0;
  page.on("load", () => loads++);
  page.on("pageerror", (error) => wrong.push(error));
  page.on("console", (message) => message.text().includes("Content Security Policy") && wrong.push(message.text()));
  for (const step of [signsIn, seesANodeGoAndReturn, findsAVolumeAndItsLoadByKeyboard, acts, seesLongNamesOnALaptop, usesASmallDarkScreen, seesStaleDataMarked]) {
    console.log(`${process.uptime().toFixed(0)} s: ${step.name}`);
    await step(page, where).finally(() => assert.deepEqual(wrong, []));
  }
  assert.equal(loads, 1);
});
