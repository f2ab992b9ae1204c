// Breaks the app `jobs` in several ways, and expects the badges and `ctl status` to follow. See
// tests/tests/cluster/monitoring/dashboard.rs.
const assert = require("node:assert/strict");
const { execFileSync, spawn } = require("node:child_process");
const { once } = require("node:events");
const { setTimeout: sleep } = require("node:timers/promises");
const { eventually, launch, load, open } = require("./browser.js");

const { CTL, NODE_IP } = process.env;

/** Throws unless the exit code is 0. */
const ctl = (...words) => execFileSync(CTL, words, { encoding: "utf8" });
const failures = () => JSON.parse(ctl("status", "--app", "jobs", "-o", "json")).failures ?? [];

async function connect() {
  const client = new (load("pg").Client)(ctl("db", "url", "jobs").trim());
  await client.connect();
  await client.query("SET rung.optimistic = off");
  return client;
}

/** Waits for the badges of the cluster, the app and its database, and for the marked tiers. */
async function expectBadges(tab, name, { cluster, app, database, tiers }) {
  const badge = (within, text) => tab.page.locator(`${within} .badge`, { hasText: new RegExp(`^${text}$`) }).waitFor();
  await tab.visit("databases/jobs");
  await badge(".page-head", database);
  await tab.save(`${name} database`);
  await tab.visit("");
  await badge(".page-head", cluster);
  await badge("a.card", app);
  assert.deepEqual(await tab.page.locator(".tier.bad").evaluateAll((all) => all.map((it) => it.dataset.tier)), tiers);
  await tab.save(`${name} overview`);
}

async function isHealthy({ tab }) {
  await expectBadges(tab, "healthy", { cluster: "healthy", app: "healthy", database: "healthy", tiers: [] });
  await tab.page.locator("[data-tier=queue]").getByText("350 waiting").waitFor();
  await tab.page.locator("[data-tier=redis]").getByText("2 keys").waitFor();
  assert.deepEqual(failures(), []);
  assert.match(ctl("doctor"), /no off-site backup/, "advice is no failure");
}

async function blockAWriter({ tab, sql }) {
  const writer = await connect();
  await sql.query("BEGIN");
  await sql.query("UPDATE mail SET id = 0 WHERE id = 1");
  let isBlocking = true;
  const repeat = async (step) => {
    while (isBlocking) await step().then(() => sleep(100));
  };
  // The engine aborts an idle blocker, and a writer that has waited for too long.
  const clients = [repeat(() => sql.query("SELECT count(*) FROM mail")), repeat(() => writer.query("UPDATE mail SET id = 2 WHERE id = 2").catch(console.log))];
  await expectBadges(tab, "blocked", { cluster: "needs attention", app: "blocked", database: "blocked", tiers: ["db"] });
  await tab.visit("databases/jobs");
  await tab.page.getByRole("row", { name: /^UPDATE mail SET id = \? WHERE id = \? took the lock; later: SELECT count.*ctl db terminate/ }).waitFor();
  await eventually("the status names the blocker", () => /failing: session \d+ of jobs .* took the lock with UPDATE mail/.test(ctl("status")));
  isBlocking = false;
  await clients[0];
  await sql.query("ROLLBACK");
  await clients[1];
  await writer.end();
}

async function breakTheBacklog({ tab, sql }) {
  await sql.query("ALTER TABLE mail RENAME TO letters");
  await expectBadges(tab, "backlog", { cluster: "needs attention", app: "unhealthy", database: "healthy", tiers: ["queue"] });
  await tab.visit("queues");
  await tab.page.getByRole("row", { name: /sql:mail.*does not exist.*failing/ }).waitFor();
  await tab.visit("apps/jobs", "the backlog query failed");
  assert.deepEqual(failures().map((it) => [it.check, it.app]), [["backlog", "jobs"]]);
  assert.match(ctl("queue", "ls"), /jobs +sql:mail +failing +- [^]*does not exist/);
  await sql.query("ALTER TABLE letters RENAME TO mail");
}

async function leaveJobsWithoutAConsumer({ tab }) {
  const connection = await load("amqplib").connect(ctl("queue", "url", "jobs").trim());
  const channel = await connection.createConfirmChannel();
  await channel.assertQueue("forgotten");
  channel.sendToQueue("forgotten", Buffer.from("job"));
  await channel.waitForConfirms();
  await expectBadges(tab, "no consumer", { cluster: "needs attention", app: "jobs wait", database: "healthy", tiers: ["queue"] });
  await tab.visit("queues", /^no consumer$/);
  await channel.deleteQueue("forgotten");
  await connection.close();
}

async function revisitedPageWaitsForNewFigures({ tab }) {
  await tab.visit("capacity", "First bottleneck");
  await tab.visit("apps");
  await tab.page.evaluate(() => {
    const now = performance.now.bind(performance);
    performance.now = () => now() + 3_600_000;
  });
  const { promise: released, resolve: release } = Promise.withResolvers();
  await tab.page.route("**/api/v1/capacity*", (route) => released.then(() => route.continue()));
  await tab.page.evaluate(() => (location.hash = "#/capacity"));
  await tab.page.locator(".loading").first().waitFor();
  assert.equal(await tab.page.getByText("First bottleneck").count(), 0);
  release();
  await tab.see("First bottleneck");
}

async function scaleAnAutoscaledWorkerToZero({ tab }) {
  await tab.visit("apps/jobs/instances");
  await tab.button("Scale jobs/mail").click();
  await tab.page.locator("dialog [name=min]").fill("0");
  await tab.button("Show plan").click();
  await tab.button("Scale").click();
  await tab.page.locator("dialog .badge", { hasText: /^done$/ }).waitFor();
  const [{ want, range }] = JSON.parse(ctl("status", "-o", "json")).apps[0].workers;
  assert.deepEqual([want, range], [0, undefined]);
  tab.check(/status of 409/);
}

async function main() {
  const sql = await connect();
  await sql.query("CREATE TABLE mail (id bigint PRIMARY KEY)");
  await sql.query("INSERT INTO mail SELECT generate_series(1, 350)");
  const redis = new (load("ioredis"))(ctl("redis", "url", "jobs").trim());
  await redis.mset({ a: 1, b: 2 });
  const relay = spawn("setpriv", ["--pdeathsig", "KILL", CTL, "dashboard", "--listen", `${NODE_IP}:0`], { stdio: ["ignore", "pipe", "inherit"] });
  const url = String(await once(relay.stdout, "data")).trim();
  const browser = await launch();
  const tab = await open(browser, url);
  try {
    await tab.see("Live from n1");
    for (const step of [isHealthy, blockAWriter, isHealthy, breakTheBacklog, isHealthy, leaveJobsWithoutAConsumer, revisitedPageWaitsForNewFigures, scaleAnAutoscaledWorkerToZero]) {
      console.log(`${Math.round(process.uptime())} s: ${step.name}`);
      await step({ tab, sql });
      tab.check();
    }
  } catch (error) {
    console.error(tab.page.url(), await tab.page.locator("body").innerText());
    throw error;
  } finally {
    await browser.close();
  }
  console.log("the badges follow the failures");
}

main().then(() => process.exit(0), (error) => {
  console.error(error);
  process.exit(1);
});
