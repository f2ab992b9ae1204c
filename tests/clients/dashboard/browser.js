// Drives Chromium, and records what no page may do.
const assert = require("node:assert/strict");
const { createRequire } = require("node:module");
const load = createRequire(process.env.NODE_CLIENTS + "/");
const { chromium } = load("playwright-core");

const TIMEOUT_MS = 60_000;
const OFFLINE = [
  "--disable-background-networking",
  "--disable-component-update",
  "--no-proxy-server",
  "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.*",
];

const launch = () => chromium.launch({ executablePath: process.env.CHROMIUM, args: [...OFFLINE, "--disable-gpu"] });

/** A tab in a profile of its own. `tab.check()` fails after an error or a request to another origin. */
async function open(browser, url, options = {}) {
  const settings = { ignoreHTTPSErrors: true, reducedMotion: "reduce", viewport: { width: 1280, height: 800 } };
  const context = await browser.newContext({ ...settings, ...options });
  context.setDefaultTimeout(TIMEOUT_MS);
  const page = await context.newPage();
  const { origin } = new URL(url);
  const problems = [];
  page.on("pageerror", (error) => problems.push(error.stack));
  page.on("dialog", (dialog) => problems.push(`a script has opened a dialog: ${dialog.message()}`));
  page.on("console", (message) => message.type() === "error" && problems.push(`${message.text()} ${message.location().url}`));
  page.on("request", (request) => new URL(request.url()).origin !== origin && problems.push(`request to ${request.url()}`));
  await page.goto(url);

  const tab = {
    page,
    origin,
    see: (text) => page.getByText(text).filter({ visible: true }).first().waitFor(),
    button: (name) => page.getByRole("button", { name, exact: true }),
    link: (name) => page.getByRole("link", { name, exact: true }).first(),
    /** Opens a page, and waits until it shows the texts and nothing is loading. */
    async visit(path, ...texts) {
      await page.evaluate(async (hash) => {
        location.hash = hash;
        for (let frame = 0; frame < 3; frame++) await new Promise(requestAnimationFrame);
      }, `#/${path}`);
      for (const text of texts) await tab.see(text);
      await page.locator(".loading").first().waitFor({ state: "detached" });
      assert.equal(await page.locator("#root script, .page img").count(), 0, `${path} has parsed markup`);
      assert.doesNotMatch(await page.locator("#root").innerText(), /undefined|NaN|\[object|\bnull\b/, path);
      await tab.save(path);
    },
    async save(name) {
      const file = `${page.viewportSize().width}-${name.replace(/\W+/g, "-")}.png`;
      if (process.env.RUNG_TEST_SCREENSHOTS) await page.screenshot({ path: `${process.env.RUNG_TEST_SCREENSHOTS}/${file}`, fullPage: true });
    },
    /** Chromium logs each refused request as an error; `expected` matches those that a step causes. */
    check: (expected) => assert.deepEqual(problems.splice(0).filter((problem) => !expected?.test(problem)), []),
  };
  return tab;
}

async function eventually(what, check) {
  const deadline = Date.now() + TIMEOUT_MS;
  while (!(await check())) {
    assert.ok(Date.now() < deadline, `never: ${what}`);
    await new Promise((resolve) => setTimeout(resolve, 100));
  }
}

module.exports = { eventually, launch, load, open };
