// Runs the requests of drivers.py on node-postgres: one JSON line in, one out.
const { createRequire } = require("node:module");
const { createHash } = require("node:crypto");
const { Client } = createRequire(process.env.NODE_CLIENTS + "/")("pg");

const clients = new Map();
const summary = (it) => [it.command, it.rowCount, it.fields.map((f) => f.dataTypeID), it.rows];

async function run({ id, kind, text, values }) {
  if (kind === "connect") {
    // A lost connection also fails the next query.
    clients.set(id, new Client(text).on("error", () => {}));
    return void (await clients.get(id).connect());
  }
  const client = clients.get(id);
  if (kind === "close") return client.end();
  if (kind === "many" || kind === "pipeline") {
    // The driver's only batch is a query string with several statements.
    const inline = ([sql, row]) => sql.replace(/\$(\d)/g, (_, n) => `'${row[n - 1]}'`);
    text = (kind === "many" ? values.map((row) => [text, row]) : values).map(inline).join("; ");
    values = [];
  }
  const name = kind === "prepared" ? createHash("sha1").update(text).digest("hex") : undefined;
  return [await client.query({ text, values, name })].flat().map(summary);
}

(async () => {
  for await (const line of require("node:readline").createInterface({ input: process.stdin })) {
    const response = await run(JSON.parse(line)).then(
      (result) => ({ result }),
      (error) => ({ error: [error.code, error.message, error.constraint, error.table] }),
    );
    console.log(JSON.stringify(response));
  }
  process.exit();
})();
