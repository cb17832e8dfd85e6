// Measures the figures in docs/internals/platform-tests.md, after creating volumes in a lab:
// node cost.js [VOLUMES [ATTACHED_VOLUMES]]

const { readFileSync } = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { holdfast, run, withPage } = require("./lab.js");

const [volumes = 1000, attached = 0] = process.argv.slice(2).map(Number);
const AT_ONCE = 8;
const LOADS = 5;
/** The controller's interval between samples of all volumes. */
const SECONDS = 60;

async function fill() {
  const states = new Map((await holdfast("volume", "list")).map((volume) => [volume.name, volume.state]));
  const numbers = Array(volumes).keys();
  await Promise.all(Array.from({ length: AT_ONCE }, async () => {
    for (const number of numbers) {
      const name = `volume-${number}`;
      if (!states.has(name)) await holdfast("volume", "create", name, "--size", "4MiB");
      if (number < attached && states.get(name) !== "attached") {
        await holdfast("--on", 1 + (number % 3), "volume", "attach", name, "--frontend", "nbd");
      }
    }
  }));
}

async function percentOfACore(pid) {
  const ticks = () => readFileSync(`/proc/${pid}/stat`, "utf8").split(" ").slice(13, 15).reduce((sum, n) => sum + Number(n), 0);
  const before = ticks();
  await sleep(SECONDS * 1000);
  return ((100 * (ticks() - before)) / Number(await run("getconf", "CLK_TCK")) / SECONDS).toFixed(2);
}

withPage(async (page, { link, controller }) => {
  await fill();
  console.log(`controller with no browser open: ${await percentOfACore(controller)} % of a core`);
  await page.addInitScript(() => {
    window.useful = new Promise((resolve) => {
      const look = () => (document.querySelector("td.replica") ? setTimeout(() => resolve(performance.now())) : requestAnimationFrame(look));
      look();
    });
  });
  for (let load = 0; load < LOADS; load++) {
    await page.goto("about:blank");
    // Change something and wait, so that the controller's cached data is out of date.
    await holdfast("volume", "modify", "volume-0", "--iops-limit", 1000 + load);
    await sleep(1000);
    await page.goto(link);
    console.log(`health, nodes and volumes drawn after ${Math.round(await page.evaluate("useful"))} ms`);
  }
  console.log(`controller with one browser open: ${await percentOfACore(controller)} % of a core`);
  console.log(await page.locator(".verdict").innerText());
});
