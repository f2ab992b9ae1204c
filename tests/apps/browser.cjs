// Drives Chromium. Reads one command per line, and prints each result as a line of JSON.
const { createInterface } = require("node:readline");
const { chromium } = require("playwright-core");

const [executablePath, address, url, ...selected] = process.argv.slice(2);
const TIMEOUT_MS = 120_000;

const ACTIONS = {
  async chunk(page) {
    await page.click("#more");
    return `${await page.textContent("h1")}: ${await page.textContent("output:not(:empty)")}`;
  },
  async form(page) {
    await page.fill("[name=seed]", "beans");
    await page.click("form button");
    return page.textContent("#receipt:has-text('Ordered')");
  },
  async socketio(page) {
    await page.addScriptTag({ url });
    return page.evaluate(async (timeout) => {
      const replies = new Set();
      for (let count = 0; count < 10; count++) {
        // A reconnection would hide a request that reached the wrong instance.
        const socket = io({ forceNew: true, reconnection: false, timeout });
        replies.add(await new Promise((resolve, reject) => {
          socket.on("connect_error", reject).on("disconnect", reject).emit("greet", "Ada", resolve);
        }));
        socket.close();
      }
      return [...replies].join();
    }, TIMEOUT_MS);
  },
  websocket: (page) => page.evaluate(() => new Promise((resolve, reject) => {
    const socket = new WebSocket(`ws://${location.host}/`);
    socket.onopen = () => socket.send("Ada");
    socket.onclose = ({ code }) => reject(new Error(`closed with ${code}`));
    socket.onmessage = ({ data }) => resolve(data);
  })),
  async streamlit(page) {
    const file = { name: "seeds.txt", mimeType: "text/plain", buffer: Buffer.from("beans") };
    const [response] = await Promise.all([
      page.waitForResponse(/upload_file/),
      page.setInputFiles("input[type=file]", file),
    ]);
    if (!response.ok()) throw new Error(`the upload returned ${response.status()}`);
    return `${await page.getByText("Received").textContent()}: ${await page.textContent("h1")}`;
  },
};

// A script error ends the wait at once.
function attempt(page, action) {
  return new Promise((resolve, reject) => {
    page.once("pageerror", reject);
    setTimeout(reject, TIMEOUT_MS, "timed out").unref();
    action(page).then(resolve, reject);
  }).catch((error) => `failed: ${String(error).split("\n")[0]}`);
}

async function open(context) {
  const page = await context.newPage();
  page.setDefaultTimeout(TIMEOUT_MS);
  const load = await attempt(page, async () => {
    const response = await page.goto(url);
    if (!response.ok()) throw new Error(`status ${response.status()}`);
    if (selected.includes("chunk")) await page.waitForSelector("#more:enabled");
    return "loaded";
  });
  return { page, load };
}

async function use({ page, load }) {
  const results = { load };
  for (const name of load === "loaded" ? selected : []) results[name] = await attempt(page, ACTIONS[name]);
  await page.close();
  return results;
}

async function main() {
  const rules = `--host-resolver-rules=MAP ${new URL(url).hostname} ${address}, MAP * ~NOTFOUND`;
  const args = ["--disable-gpu", "--disable-quic", "--no-proxy-server", rules];
  const browser = await chromium.launch({ executablePath, args });
  // `returning` keeps its cache and cookies. `waiting` has a cache of its own, without the lazy chunk.
  let returning, waiting;
  for await (const command of createInterface({ input: process.stdin })) {
    const results = {};
    if (command === "reset") {
      await returning?.close();
      returning = await browser.newContext();
    } else if (command === "leave a tab open") {
      if (selected.includes("chunk")) waiting = await open(await browser.newContext());
    } else {
      if (waiting) results["open tab"] = await use(waiting);
      waiting = undefined;
      results["new tab"] = await use(await open(returning));
    }
    console.log(JSON.stringify(results));
  }
  await browser.close();
}

main();
