// Opens the site in the folder given as the argument, from its files and without a network.
// With $HOLDFAST_SCREENSHOTS, the pages that have diagrams are saved as pictures in that directory.

const fs = require("node:fs");
const path = require("node:path");
const { fileURLToPath, pathToFileURL } = require("node:url");
const { launch } = require("./chromium.js");

const SITE = path.resolve(process.argv[2]);
const DESKTOP = { width: 1280, height: 900 };
const PHONE = { width: 390, height: 844 };
/** What an administrator types, and the page that must be among the first three results. */
const SEARCHES = {
  "install from git": "docs/tasks/install/git.html",
  "replace a disk": "docs/tasks/recover/replace-disk.html",
  "restore one file": "docs/tasks/backups/restore-file.html",
  "move a claim": "docs/tasks/switch/move-claims.html",
  "switch the lab off": "docs/tasks/operate/switch-off.html",
  "volume is slow": "docs/tasks/operate/slow-volume.html",
  "two nodes die": "docs/concepts/guarantees.html",
};

const problems = [];
const urlOf = (name) => pathToFileURL(path.join(SITE, name)).href;
const nameOf = (url) => path.relative(SITE, fileURLToPath(url));

function pagesIn(folder) {
  return fs.readdirSync(path.join(SITE, folder), { withFileTypes: true }).flatMap((entry) => {
    const name = path.join(folder, entry.name);
    if (entry.isDirectory()) return pagesIn(name);
    // mdBook's own pages are not documents.
    return name.endsWith(".html") && !["404.html", "toc.html"].includes(name) ? [name] : [];
  });
}

const diagramsIn = (name) => fs.readFileSync(path.join(SITE, name), "utf8").split('class="language-mermaid').length - 1;

/** Opens a page, waits for its diagrams, and returns its links, its anchors and its number of diagrams. */
async function open(page, name) {
  await page.goto(urlOf(name));
  const diagrams = diagramsIn(name);
  await page.waitForFunction((count) => document.querySelectorAll(".diagram > *").length === count, diagrams);
  for (const error of await page.locator(".diagram > pre").allTextContents()) problems.push(`${name}: ${error}`);
  const links = await page.$$eval("main a[href]", (all) => all.map((link) => link.href));
  const anchors = await page.$$eval("main [id]", (all) => all.map((element) => element.id));
  return { links, anchors, diagrams };
}

/** Only tables, code blocks and diagrams may scroll sideways. */
async function checkWidth(page, name, screen, diagrams) {
  const excess = await page.$eval("#mdbook-content", (content) => content.scrollWidth - content.clientWidth);
  if (excess > 0) problems.push(`${name}: ${excess} pixels too wide at ${screen.width}`);
  const directory = process.env.HOLDFAST_SCREENSHOTS;
  if (directory && diagrams > 0) {
    await page.screenshot({ path: `${directory}/${name.replaceAll("/", "-")}-${screen.width}.png`, fullPage: true });
  }
}

function checkLinks(pages) {
  for (const [name, { links }] of pages) {
    for (const link of links.filter((link) => link.startsWith("file:"))) {
      const target = nameOf(link);
      const anchor = decodeURIComponent(new URL(link).hash.slice(1));
      const isInSite = !target.startsWith("..") && fs.existsSync(path.join(SITE, target));
      if (!isInSite || (anchor && !pages.get(target)?.anchors.includes(anchor))) {
        problems.push(`${name}: no target for ${target}#${anchor}`);
      }
    }
  }
}

async function checkSearch(page, query, expected) {
  await page.locator("#mdbook-searchbar").fill(query);
  // mdBook searches when a key is released.
  await page.keyboard.press("End");
  await page.locator("#mdbook-searchresults-header").getByText(`'${query}'`).waitFor();
  const results = page.locator("#mdbook-searchresults a");
  const found = (await results.evaluateAll((all) => all.map((link) => link.href))).slice(0, 3).map(nameOf);
  if (!found.includes(expected)) problems.push(`"${query}" finds ${found.join(", ")} before ${expected}`);
}

async function checkSearches(page) {
  await page.goto(urlOf("index.html"));
  await page.locator("#mdbook-search-toggle").click();
  await page.locator("#mdbook-searchbar-outer:not(.searching)").waitFor();
  for (const [query, expected] of Object.entries(SEARCHES)) await checkSearch(page, query, expected);
  const first = page.locator("#mdbook-searchresults a").first();
  const target = nameOf(await first.evaluate((link) => link.href));
  await first.click();
  await page.waitForURL((url) => nameOf(url) === target);
}

/** Opens the pages with these names, and searches. Returns what `open` has found in each page. */
async function visit(browser, screen, names) {
  const page = await browser.newPage({ viewport: screen, reducedMotion: "reduce" });
  page.setDefaultTimeout(120_000);
  page.on("pageerror", (error) => problems.push(`${page.url()}: ${error.message}`));
  page.on("requestfailed", (request) => {
    if (request.failure().errorText !== "net::ERR_ABORTED") problems.push(`${page.url()}: cannot load ${request.url()}`);
  });
  const pages = new Map();
  for (const name of names) {
    pages.set(name, await open(page, name));
    await checkWidth(page, name, screen, pages.get(name).diagrams);
  }
  await checkSearches(page);
  const diagrams = [...pages.values()].reduce((sum, { diagrams }) => sum + diagrams, 0);
  if (diagrams === 0) problems.push("no page has a diagram");
  console.log(`${screen.width} pixels: ${pages.size} pages, ${diagrams} diagrams, ${Object.keys(SEARCHES).length} searches`);
  await page.close();
  return pages;
}

(async () => {
  const browser = await launch();
  try {
    const names = pagesIn("");
    checkLinks(await visit(browser, PHONE, names));
    // Text that fits a phone fits a desktop too.
    await visit(browser, DESKTOP, names.filter(diagramsIn));
  } finally {
    await browser.close();
  }
  for (const problem of new Set(problems)) console.error(problem);
  process.exitCode = problems.length > 0 ? 1 : 0;
})();
