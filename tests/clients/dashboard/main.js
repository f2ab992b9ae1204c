// Uses the dashboard of a cluster whose app `shop` fails since its release 2. See
// tests/tests/cluster/monitoring/dashboard.rs. RUNG_TEST_SCREENSHOTS names a directory for pictures of all pages.
const assert = require("node:assert/strict");
const { execFileSync, spawn } = require("node:child_process");
const { once } = require("node:events");
const { readFileSync } = require("node:fs");
const http = require("node:http");
const { eventually, launch, load, open } = require("./browser.js");

const { CTL, NODE_IP, BALANCER, VIEWER_TOKEN, DEPLOYER_TOKEN, N2_PID } = process.env;
const OPERATOR_PORT = `https://${NODE_IP}:7443/`;
const CHANGE_BUTTONS = /^(Scale|Roll back|Promote|Drain|Cordon|Run|Restart|Add|Edit|Remove) /;
const QUEUE = "<img src=//outside.test/queue>";
/** A plan is submitted again if the index has moved. */
const INDEX_MOVED = /status of 409 .*\/operations$/;

const ctl = (...words) => execFileSync(CTL, words, { encoding: "utf8" });
const status = () => JSON.parse(ctl("status", "-o", "json"));

/** Each page, and what it shows to every role. */
const PAGES = {
  "": ["Load balancers", "east", "west", /^single point of failure$/],
  "apps": ["shop.test"],
  "apps/shop": ["Error rate", "p99"],
  "apps/shop/instances": ["Restarts"],
  "apps/shop/releases": ["current"],
  "nodes": ["Memory used"],
  "nodes/n2": ["Free disk"],
  "capacity": ["First bottleneck"],
  "databases": ["primary, epoch"],
  "databases/shop": ["replica, lag", "100% of the keys"],
  "queues": [QUEUE, "Throughput"],
  "caches": ["CDN hit ratio"],
  "buckets": ["Objects"],
  "certificates": ["shop.test", "self-signed"],
  "activity?all=operations": ["deploy shop release 2", "node-joined"],
};
/** The same for those that the read-only port lacks. */
const PRIVATE_PAGES = {
  "apps/shop/logs": ["checkout failed: <img src=//outside.test/log onerror=alert(1)></span><script>"],
  "apps/shop/routes": [/GET \//, "Busiest clients"],
  "apps/shop/runs": ["echo '<img src=//outside.test/cron>'", "exit status 3"],
  "apps/shop/variables": ["No variables are set"],
  "backups": ["Off-site backups are not set up"],
  "alerts": ["Receivers", /checks? passed/],
};

async function tour(tab, pages, check) {
  for (const [path, texts] of Object.entries(pages)) {
    await tab.visit(path, ...texts);
    await check?.(path);
  }
  tab.check();
}

const offersNoChange = (tab) => async (path) =>
  assert.equal(await tab.page.getByRole("button", { name: CHANGE_BUTTONS }).count(), 0, path);

async function signIn(tab, token) {
  await tab.page.getByLabel("Operator token").fill(token);
  await tab.page.keyboard.press("Enter");
}

async function createTableAndQueue() {
  ctl("db", "shell", "shop", "--", "-c", "CREATE TABLE orders (id bigint PRIMARY KEY)");
  const connection = await load("amqplib").connect(ctl("queue", "url", "shop").trim());
  await (await connection.createChannel()).assertQueue(QUEUE);
  await connection.close();
}

async function linkWorksOnce(browser, url) {
  const admin = await open(browser, url);
  await admin.see("Live from n1");
  assert.doesNotMatch(admin.page.url(), /ticket/);
  await admin.page.reload();
  await admin.see("Live from n1");
  const second = await open(browser, url);
  await second.see("has already been used");
  second.check(/status of 401/);
  await second.page.close();
  return admin;
}

async function namesAreText({ admin: tab }) {
  await tab.visit(`apps/${encodeURIComponent("<img src=//outside.test/name>")}`, "<img src=//outside.test/name>", "no such app");
  await tab.visit("apps/shop/logs?source=failed", /500 GET shop\.test\/.*script/, /^#\d+ via n1$/);
  await tab.visit("activity?all=operations");
  await tab.page.locator("summary", { hasText: "report" }).click();
  await tab.see("<b>eve</b>");
  tab.check();
}

async function viewerOnAPhone({ browser }) {
  const tab = await open(browser, OPERATOR_PORT, { viewport: { width: 375, height: 720 }, hasTouch: true, colorScheme: "dark" });
  await signIn(tab, VIEWER_TOKEN.slice(0, -10) + "A".repeat(10));
  await tab.page.getByRole("alert").getByText(/token/).first().waitFor();
  tab.check(/status of 401/);
  await signIn(tab, VIEWER_TOKEN);
  await tour(tab, { ...PAGES, ...PRIVATE_PAGES }, async (path) => {
    await offersNoChange(tab)(path);
    assert.equal(await tab.page.evaluate(() => document.documentElement.scrollWidth), 375, `${path} is too wide`);
  });
  assert.deepEqual(await tab.page.context().cookies(), []);
  ctl("operator", "rm", "vera");
  await tab.see("Sign in to Rung");
  tab.check(/status of 401|net::ERR_/);
  await tab.page.close();
}

async function readOnlyPort({ browser }) {
  const tab = await open(browser, ctl("ui").trim());
  await tab.see("Read-only");
  await tour(tab, PAGES, offersNoChange(tab));
  await tab.visit("apps/shop/logs", "There is no such section");
  assert.equal(await tab.page.evaluate(async () => (await fetch("/api/v1/logs/search?app=shop")).status), 404);
  await tab.page.close();
}

/** A page on another port of the same host, in the browser of a signed-in admin. */
async function otherSiteChangesNothing({ admin }) {
  const server = http.createServer((_, response) => response.end("another site")).listen(0, NODE_IP);
  await once(server, "listening");
  const page = await admin.page.context().newPage();
  await page.goto(`http://${NODE_IP}:${server.address().port}/`);
  const body = JSON.stringify({ change: { kind: "scale-web", app: "shop", count: 5 } });
  for (const url of [`${admin.origin}/api/v1/operations`, `${OPERATOR_PORT}api/v1/operations`]) {
    const response = page.waitForResponse(url);
    await page.evaluate((it) => fetch(it.url, { method: "POST", mode: "no-cors", credentials: "include", body: it.body }).then(() => {}), { url, body });
    assert.equal((await response).status(), 403);
  }
  assert.equal(status().apps[0].web.want, 1);
  await page.close();
  server.close();
}

async function tabTo(page, name) {
  const focused = () => page.evaluate(() => document.activeElement.ariaLabel ?? document.activeElement.textContent);
  for (let presses = 0; (await focused()) !== name; presses++) {
    assert.ok(presses < 60, `Tab does not reach ${name}`);
    await page.keyboard.press("Tab");
  }
}

async function deployerScalesByKeyboard({ browser }) {
  const tab = await open(browser, OPERATOR_PORT);
  const { page } = tab;
  const press = async (name, then) => {
    await tabTo(page, name);
    await page.keyboard.press("Enter");
    await tab.see(then);
  };
  await signIn(tab, DEPLOYER_TOKEN);
  await tab.visit("nodes/n2", "Free disk");
  await offersNoChange(tab)("nodes/n2");
  await tab.visit("apps/shop", "Error rate");
  await press("Instances", "Restarts");
  await press("Scale shop/web", "Autoscale up to");
  await page.keyboard.press("ArrowUp");
  await page.keyboard.press("Enter");
  await tab.see("Nothing has been changed yet");
  assert.equal(status().apps[0].web.want, 1);
  await press("Scale", /^done$/);
  await page.keyboard.press("Escape");
  await tab.see("2 of 2");
  assert.equal(await page.evaluate(() => document.activeElement.ariaLabel), "Scale shop/web");
  assert.match(status().operations.find((it) => it.kind === "scale").requested_by, /operator dora/);
  tab.check(INDEX_MOVED);
  await page.close();
}

/** Shows the plan of a change, and applies it if `verb` is given. `fields` fills its form. */
async function change(tab, title, verb, fields) {
  const before = JSON.parse(ctl("op", "ls", "-o", "json")).length;
  await tab.button(title).click();
  if (fields) {
    for (const [name, value] of Object.entries(fields)) await tab.page.locator(`dialog [name=${name}]`).fill(value);
    await tab.save(`form ${title}`);
    await tab.button("Show plan").click();
  }
  await tab.page.locator("dialog .plan li").first().waitFor();
  await tab.save(`plan ${title}`);
  const plan = await tab.page.locator("dialog .plan").innerText();
  assert.equal(JSON.parse(ctl("op", "ls", "-o", "json")).length, before);
  await tab.button(verb ?? "Cancel").click();
  if (verb) {
    await tab.page.locator("dialog .badge", { hasText: /^done$/ }).waitFor();
    await tab.button("Close").click();
  }
  tab.check(INDEX_MOVED);
  return plan;
}

async function failureIsExplainedAfterRollback({ admin: tab }) {
  await tab.visit("", /shop has been failing since .* in release 2/);
  await tab.see(/Web: \d+% of the requests to shop fail/);
  assert.deepEqual(await tab.page.locator(".tier.bad").evaluateAll((all) => all.map((it) => it.dataset.tier)), ["web"]);
  await tab.visit("apps/shop/releases");
  await change(tab, "Roll back shop to release 1", "Roll back");
  assert.equal(status().apps[0].release, 1);
  await tab.visit("apps/shop", /shop (failed from|has been failing since) \S.* in release 2/, "<img src=//outside.test/metric>");
  const graph = tab.page.getByRole("img", { name: /^Error rate;.*release 2.*shop is at release 2/ });
  await graph.press("ArrowLeft");
  await tab.page.locator("rung-chart", { has: graph }).getByText(/\d\d:\d\d:\d\d/).waitFor();
  await tab.page.locator(".incident").getByRole("link", { name: "Logs" }).first().click();
  await tab.see("checkout failed");
  assert.match(tab.page.url(), /logs\?since=\d+&until=\d+/);
  await tab.visit(`apps/shop/logs?grep=${encodeURIComponent("is rea+dy")}`, "shop is ready");
  assert.equal(await tab.page.getByText("checkout failed").count(), 0);
  tab.check();
}

async function restartAndEditVariables({ admin: tab }) {
  const pids = () => status().apps[0].web.instances.filter((it) => it.state === "healthy").map((it) => it.pid);
  const stored = () => readFileSync(`/proc/${pids()[0]}/environ`, "utf8").split("\0").find((it) => it.startsWith("KEY="));
  await tab.visit("apps/shop/variables");
  assert.match(await change(tab, "Add variable to shop", "Save", { name: "KEY", value: "first" }), /add the variable KEY/);
  await tab.button("Edit KEY").waitFor();
  await tab.button("Add variable to shop").click();
  await tab.page.locator("dialog [name=name]").fill("KEY");
  await tab.button("Show plan").click();
  assert.match(await tab.page.locator("dialog [name=name]").evaluate((it) => it.validationMessage), /exists/);
  await tab.button("Cancel").click();
  assert.match(await change(tab, "Edit KEY", "Save", { value: '"a=<b>"\nü' }), /replace the variable KEY/);
  const before = pids();
  await change(tab, "Restart shop", "Restart");
  assert.ok(pids().every((pid) => !before.includes(pid)));
  assert.equal(stored(), 'KEY="a=<b>"\nü');
  assert.match(await change(tab, "Remove KEY", "Remove"), /remove the variable KEY/);
  assert.equal(stored(), undefined);
}

async function graphsFitAYoungCluster({ admin: tab }) {
  await tab.visit("apps/shop?range=7d", "Error rate");
  const chart = tab.page.locator("rung-chart").first();
  await eventually("the middle of the graph has a value", async () => {
    await tab.page.mouse.move(0, 0);
    await chart.locator(".u-over").hover();
    return /\d\d:\d\d:\d\d.*all\s*\d/s.test(await chart.innerText());
  });
  await tab.save("young cluster");
  tab.check();
}

async function promoteAndPlanDrain({ admin: tab }) {
  const [{ replicas: [{ node }] }] = status().db;
  await tab.visit("databases/shop");
  await change(tab, `Promote ${node} to primary of shop/0`, "Promote");
  await eventually("the replica is the primary", () => status().db[0].primary === node);
  await tab.visit("nodes/n2");
  assert.match(await change(tab, "Drain n2"), /ends the redundancy/);
  assert.ok(status().nodes.every((it) => !it.draining));
}

async function appWithoutInstancesIsNotHealthy({ admin: tab }) {
  ctl("scale", "web", "0");
  await tab.visit("apps/shop", /^no web instance$/);
  ctl("scale", "web", "2");
}

async function missingReplicaIsNotHealthy({ admin: tab }) {
  assert.equal(status().db[0].want, 2);
  // Two nodes would lose their quorum with a replica, so the response omits one instead.
  await tab.page.route("**/api/v1/status", async (route) => {
    const json = status();
    json.db[0].replicas = [];
    await route.fulfill({ json });
  });
  await tab.visit("databases/shop", /^1 of 2 replicas$/);
  await tab.page.unrouteAll({ behavior: "wait" });
}

async function lossesAreReported({ admin: tab, relay }) {
  await tab.visit("");
  process.kill(Number(N2_PID), "SIGKILL");
  await tab.see(/Unreachable: n2/);
  await tab.save("node down");
  await tab.visit("nodes/n2", "cannot reach this node");
  await tab.page.getByRole("row", { name: /^shop 0 \w+ lost$/ }).waitFor();
  assert.equal(await tab.page.locator(".page .badge.good").count(), 0);
  await tab.visit("");
  tab.check();
  relay.kill();
  await tab.see(/ctl dashboard is no longer running.*This page shows the state at/);
  await tab.save("stale");
  tab.check(/net::ERR_/);
}

const adminOpensEveryPage = ({ admin }) => tour(admin, { ...PAGES, ...PRIVATE_PAGES });

const STEPS = [
  otherSiteChangesNothing,
  namesAreText,
  deployerScalesByKeyboard,
  adminOpensEveryPage,
  viewerOnAPhone,
  readOnlyPort,
  failureIsExplainedAfterRollback,
  restartAndEditVariables,
  graphsFitAYoungCluster,
  promoteAndPlanDrain,
  appWithoutInstancesIsNotHealthy,
  missingReplicaIsNotHealthy,
  lossesAreReported,
];

async function main() {
  const [host, port] = BALANCER.split(":");
  const visit = () => http.get({ host, port, path: "/<script>", headers: { host: "shop.test" } }, (it) => it.resume()).on("error", () => {});
  const traffic = setInterval(visit, 250);
  const relay = spawn("setpriv", ["--pdeathsig", "KILL", CTL, "dashboard", "--listen", `${NODE_IP}:0`], { stdio: ["ignore", "pipe", "inherit"] });
  const url = String(await once(relay.stdout, "data")).trim();
  await createTableAndQueue();
  const browser = await launch();
  const admin = await linkWorksOnce(browser, url);
  try {
    for (const step of STEPS) {
      console.log(`${Math.round(process.uptime())} s: ${step.name}`);
      await step({ browser, admin, relay });
    }
  } catch (error) {
    for (const page of browser.contexts().flatMap((context) => context.pages())) {
      console.error(page.url(), await page.locator("body").innerText());
    }
    throw error;
  } finally {
    clearInterval(traffic);
    await browser.close();
  }
  console.log("the dashboard works");
}

main().then(() => process.exit(0), (error) => {
  console.error(error);
  process.exit(1);
});
