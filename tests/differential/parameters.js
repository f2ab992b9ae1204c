// Binds each kind of value with node-postgres to each column of parameters.py, and prints the results.
const { createRequire } = require("node:module");
const { inspect } = require("node:util");
const { Client } = createRequire(process.env.NODE_CLIENTS + "/")("pg");

const VALUES = [
  ...[null, true, 0, -7, 2.5, 1e21, 1e-7, Infinity, NaN, 2n ** 63n - 1n],
  ...["", "it's é", "2024-02-29", "2024-02-29T01:02:03.456Z", "P1DT2H", "1 day 02:00"],
  ...[new Date(1709168523456), new Date("1800-01-01"), new Date(-63e12), new Date(8e15)],
  ...[Buffer.from("1234"), new Uint8Array([0, 255]), { a: [1, "é"] }],
  ...[[], [1, null], [[1], [2]], ['a,"b', "NULL"], [new Date(1)], [Buffer.from([0, 92])], [{ a: 1 }]],
];

(async () => {
  const [url, ...statements] = process.argv.slice(2);
  const client = new Client(url);
  await client.connect();
  for (const value of VALUES) {
    for (const text of statements) {
      await client.query("BEGIN");
      const result = await client.query({ text, values: [value], rowMode: "array" }).then(
        ({ rows }) => `= ${JSON.stringify(rows[0][0])}`,
        (error) => `error ${error.code}`,
      );
      await client.query("ROLLBACK");
      console.log([inspect(value), text, result].join("\t"));
    }
  }
  await client.end();
})();
