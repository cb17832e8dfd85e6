// Shared by the browser scripts: Chromium, and the lab in the directory $LAB. $HOLDFAST is the path
// of `holdfast`, which has `holdfast-lab` next to it.

const { execFile } = require("node:child_process");
const { setTimeout: sleep } = require("node:timers/promises");
const { promisify } = require("node:util");
const { launch } = require("./chromium.js");

const { HOLDFAST = "target/lab/holdfast", LAB = "/var/lib/holdfast-lab" } = process.env;
/** Timeout of any operation of the cluster or the page. */
const TIMEOUT_MS = 120_000;

const run = async (program, ...args) => (await promisify(execFile)(program, args.map(String), { maxBuffer: 2 ** 26 })).stdout;
const lab = (...args) => run(`${HOLDFAST}-lab`, ...args, "--dir", LAB);
const endpoints = lab("env").then((script) => script.match(/HOLDFAST_ENDPOINTS='(.*)'/)[1]);
const holdfast = async (...args) =>
  JSON.parse(await run(HOLDFAST, "--endpoints", await endpoints, "--credentials", `${LAB}/user.pem`, "--json", ...args));

/** Retries `attempt` until it succeeds, and returns its result. */
async function eventually(attempt) {
  for (const end = performance.now() + TIMEOUT_MS; ; await sleep(200)) {
    try {
      return await attempt();
    } catch (error) {
      if (performance.now() > end) throw error;
      console.log(`again: ${error.message}`);
    }
  }
}

/** Calls `work` with a blank page and the details from `holdfast-lab status`. If it fails, the process exits with status 1. */
async function withPage(work) {
  const status = await lab("status");
  const browser = await launch();
  const deviceScaleFactor = process.env.HOLDFAST_SCREENSHOTS ? 1.5 : 1;
  const page = await browser.newPage({ viewport: { width: 1200, height: 900 }, deviceScaleFactor, reducedMotion: "reduce" });
  page.setDefaultTimeout(TIMEOUT_MS);
  try {
    await work(page, {
      link: status.match(/http:\S+#token=\S+/)[0],
      hub: status.match(/hf\d+-hub/)[0],
      controller: Number(status.match(/holdfast-controller (\d+)/)[1]),
    });
  } catch (error) {
    console.error(error, "\nPage content:\n", await page.locator("body").innerText());
    process.exitCode = 1;
  } finally {
    await browser.close();
  }
}

module.exports = { eventually, holdfast, lab, run, withPage };
