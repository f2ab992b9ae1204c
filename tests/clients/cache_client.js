// What programs for Node.js do with a cache: ioredis, node-redis, connect-redis.
const assert = require("node:assert");
const { createRequire } = require("node:module");
// Installed where scripts/test.sh puts them.
const load = createRequire(process.env.NODE_CLIENTS + "/");
const Redis = load("ioredis");
const { createClient, BasicClientSideCache } = load("redis");
// It is an ES module, which its package exports only to `import`.
const { RedisStore } = load("./node_modules/connect-redis/dist/connect-redis.js");

const URL_OF_CACHE = new URL(process.env.CACHE_URL);
const { hostname: host, username, password } = URL_OF_CACHE;

async function eventually(what, check) {
  const until = Date.now() + 10_000;
  while (!(await check())) {
    assert.ok(Date.now() < until, `not yet: ${what}`);
    await new Promise((resolve) => setTimeout(resolve, 10));
  }
}

async function ioredis() {
  const client = new Redis(process.env.CACHE_URL);
  const pairs = Array.from({ length: 30 }, (_, n) => [`i:${n}`, String(n)]);
  await client.mset(new Map(pairs));
  assert.deepStrictEqual(await client.mget("i:1", "i:29", "i:30"), ["1", "29", null]);
  client.defineCommand("twice", { numberOfKeys: 1, lua: "return redis.call('GET', KEYS[1]) * 2" });
  assert.strictEqual(await client.twice("i:21"), 42);
  const listener = client.duplicate();
  await listener.subscribe("news");
  const heard = new Promise((resolve) => listener.on("message", (_, text) => resolve(text)));
  await client.publish("news", "hello");
  assert.strictEqual(await heard, "hello");
  listener.disconnect();
  client.disconnect();

  // Clients for Redis Cluster find the same keys on the next port.
  const port = Number(URL_OF_CACHE.port) + 1;
  const cluster = new Redis.Cluster([{ host, port }], { redisOptions: { username, password } });
  await Promise.all(pairs.map(([name]) => cluster.incr(name)));
  assert.strictEqual(await cluster.get("i:29"), "30");
  cluster.disconnect();
}

async function nodeRedis() {
  const cache = new BasicClientSideCache({ maxEntries: 100 });
  const keeper = createClient({ url: process.env.CACHE_URL, RESP: 3, clientSideCache: cache });
  const other = createClient({ url: process.env.CACHE_URL });
  await Promise.all([keeper.connect(), other.connect()]);
  await other.set("copy", "old");
  assert.deepStrictEqual([await keeper.get("copy"), await keeper.get("copy")], ["old", "old"]);
  assert.strictEqual(cache.stats().hitCount, 1);
  await other.set("copy", "new");
  await eventually("the copy is new", async () => (await keeper.get("copy")) === "new");
  await other.hSet("user", { name: "Ann", city: "Rome" });
  assert.deepStrictEqual({ ...(await other.hGetAll("user")) }, { name: "Ann", city: "Rome" });

  // Sessions of Express.
  const store = new RedisStore({ client: other });
  const session = { cookie: { maxAge: 60_000 }, user: 7 };
  await store.set("s1", session);
  assert.deepStrictEqual(await store.get("s1"), session);
  await store.destroy("s1");
  assert.ok(!(await store.get("s1")));
  keeper.destroy();
  other.destroy();
}

async function main() {
  await ioredis();
  await nodeRedis();
  console.log("ioredis", load("ioredis/package.json").version, "and node-redis");
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
