// The installed Chromium, which can reach nothing but this machine.

const { execFileSync } = require("node:child_process");
const { chromium } = require("playwright-core");

const OFFLINE = ["--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"];

function launch() {
  const executablePath = execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim();
  return chromium.launch({ executablePath, args: ["--disable-gpu", ...OFFLINE] });
}

module.exports = { launch };
