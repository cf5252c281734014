// What the browser tests share: Chromium, the cluster, and the checks that every page must pass.
//
// tests/processes/tests/console.rs starts the cluster and sets the variables of `duet`. With DUET_PICTURES=folder, each page is also saved
// there: light, dark and at the width of a phone. With DUET_PAGE=api/console/page, the files of the page need no new build.

const assert = require("node:assert/strict");
const { execFileSync, spawn } = require("node:child_process");
const { once } = require("node:events");
const path = require("node:path");
const readline = require("node:readline");
const axe = require("axe-core");
const { chromium } = require("playwright-core");

const PATIENCE = 60_000;
const [DESK, PHONE] = [{ width: 1180, height: 760 }, { width: 360, height: 740 }];

/** Runs `duet` as the administrator. The words of `command` have no spaces; `more` are further arguments. */
const duet = (command, ...more) => withInput("", command, ...more);

function withInput(input, command, ...more) {
  return execFileSync(process.env.DUET, ["--timeout", "30s", ...command.split(" "), ...more], { input, encoding: "utf8", stdio: "pipe", maxBuffer: Infinity });
}

/** Starts a `duet` that runs until the test ends. */
function background(command) {
  const child = spawn(process.env.DUET, command.split(" "), { stdio: ["ignore", "pipe", "ignore"] });
  process.on("exit", () => child.kill("SIGKILL"));
  return child;
}

const firstLine = async (stream) => (await once(readline.createInterface(stream), "line"))[0];

const answers = readline.createInterface(process.stdin)[Symbol.asyncIterator]();

/** Lets the test that runs the cluster `kill` or `revive` a node. */
async function control(verb, node) {
  console.log(`${verb} ${node}`);
  assert.equal((await answers.next()).value, "done");
}

/** The requests without an answer. Some tests cause them, so they only explain a failure. */
const failed = [];

/** Opens a tab. It notes each error of a script, each violation of the content policy, and each request to another server. */
async function openTab(browser, origin, faults) {
  const context = await browser.newContext({ viewport: DESK, ignoreHTTPSErrors: true, permissions: ["clipboard-read", "clipboard-write"] });
  const page = await context.newPage();
  page.setDefaultTimeout(PATIENCE);
  page.on("pageerror", (error) => faults.push(error.stack));
  page.on("dialog", (dialog) => faults.push(`a dialog: ${dialog.message()}`));
  page.on("console", (line) => /Content Security|Trusted/.test(line.text()) && faults.push(line.text()));
  page.on("request", (request) => request.url().startsWith(`${origin}/`) || faults.push(`a request for ${request.url()}`));
  page.on("requestfailed", (request) => failed.push(`${request.url()}: ${request.failure().errorText}`));
  if (process.env.DUET_PAGE) await page.route(/(?<!duet)\/\w+\.(js|css)$/, (route) => route.fulfill({ path: path.join(process.env.DUET_PAGE, path.basename(route.request().url())) }));
  return page;
}

/** Checks the present page with axe's rules for screen readers and contrast, in both themes, and that it fits a phone. */
async function look(page, name) {
  if (!(await page.evaluate(() => "axe" in globalThis))) await page.evaluate(axe.source);
  for (const [variant, colorScheme, viewport] of [["dark", "dark", DESK], ["phone", "light", PHONE], ["light", "light", DESK]]) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize(viewport);
    if (process.env.DUET_PICTURES) await page.screenshot({ path: path.join(process.env.DUET_PICTURES, `${name}-${variant}.png`), fullPage: true, caret: "initial" });
    assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${name} is too wide (${variant})`);
    if (variant === "phone") continue;
    const found = await page.evaluate(async () => (await axe.run({ preload: false })).violations.map(({ id, nodes }) => `${id}: ${nodes[0].html}`));
    assert.deepEqual(found, [], `${name} (${variant})`);
  }
}

/** Runs a test. It gets a function that opens a tab for a server. */
async function run(test) {
  // Chromium itself must ask no server either. It cannot use its sandbox as root.
  const args = ["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--no-proxy-server", "--disable-gpu"];
  const browser = await chromium.launch({ executablePath: process.env.CHROMIUM, args, chromiumSandbox: false });
  const [faults, pages] = [[], []];
  try {
    await test(async (origin) => pages[pages.push(await openTab(browser, origin, faults)) - 1]);
    assert.deepEqual(faults, []);
  } catch (error) {
    console.error(error, faults, failed.slice(-5), "\nThe page says:\n", await pages.at(-1)?.innerText("body"));
    process.exitCode = 1;
  }
  await browser.close();
  process.exit();
}

/** Starts `duet web`, and returns a tab with its first page. */
async function openConsole(openTab) {
  const link = await firstLine(background("web --port 0").stdout);
  const page = await openTab(new URL(link).origin);
  await page.goto(link);
  return page;
}

module.exports = { background, control, duet, firstLine, look, openConsole, run, withInput };
