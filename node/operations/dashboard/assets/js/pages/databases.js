// The databases, and one database: replicas, lag, shards and slow queries.

import { promoteButton } from "../actions.js";
import { encoded } from "../api.js";
import { h } from "../dom.js";
import { failures } from "../faults.js";
import * as format from "../format.js";
import { graphs } from "../history.js";
import { replicaSet, storeBadge } from "../replicas.js";
import { link } from "../route.js";
import { can } from "../session.js";
import { read } from "../store.js";
import { ago, badge, empty, failureNotices, heading, loaded, muted, notice, periodPicker, prose, section, table } from "../ui.js";
import { redisStores } from "./redis.js";

const SLOTS = 16_384;
const MAX_STATEMENTS = 10;
const ENGINES = { embedded: "embedded", postgres: "PostgreSQL" };

const badges = (status, shards) => [badge(ENGINES[shards[0].engine]), shards.length > 1 && badge(`${shards.length} shards`), storeBadge(status, shards)];

function shardMap({ shards, tables }) {
  const placement = ({ spread }) => (spread.key ? ["sharded by ", h("code", spread.key)] : { reference: "on every shard", schema: "with its schema" }[spread] ?? "on shard 0");
  return [
    h("div.card.stack",
      h("div.shard-map", shards.map(({ shard, slots, primary, bytes }) =>
        h("div", { key: shard, style: { "flex-grow": slots, "--shard": `var(--series-${shard % 8})` } },
          h("strong", `Shard ${shard}`), muted(`${format.percent(slots / SLOTS)} of the keys`), muted(`${format.bytes(bytes)} on ${primary ?? "no node"}`)))),
      shards.map(({ shard, misplaced, problem }) => [
        misplaced > 0 && notice("info", `Shard ${shard} is moving the rows of ${format.plural(misplaced, "slot")} to other shards.`),
        problem && notice("warn", [`Shard ${shard}: `, prose(problem)]),
      ])),
    shards.length > 1 && tables.length > 0 && table(tables, (it) => it.table, { Table: (it) => it.table, Placement: placement }),
  ];
}

const sql = (it) => h("code.sql", it.text);
const blocker = (it) => (it.locked_by && it.locked_by !== it.text ? [h("code.sql", it.locked_by), h("div.muted", "took the lock; later:"), sql(it)] : sql(it));

function slowQueries(name, top) {
  const slow = top.slow.filter((it) => it.database === name).reverse().slice(0, MAX_STATEMENTS);
  if (!slow.length) return empty(prose("No recent statement exceeded the threshold of `rungd --slow-statement`."));
  return table(slow, (it) => `${it.at_ms} ${it.node}`, {
    Statement: sql,
    When: (it) => ago(it.at_ms),
    Node: (it) => it.executed_on || it.node,
    "#Rows": (it) => format.count(it.rows),
    "#Duration": (it) => format.duration(it.took_ms),
  });
}

function sessions(name, top) {
  const open = (top.sessions ?? []).filter((it) => it.database === name);
  if (!open.length) return empty("No session blocks another or has a long transaction.");
  return table(open, (it) => `${it.node} ${it.pid} ${open.indexOf(it)}`, {
    Statement: blocker,
    Session: (it) => [`${it.pid} on ${it.node}`, h("div.muted", it.application)],
    State: (it) => badge(it.active ? "active" : "idle", it.blocked ? "bad" : "warn"),
    "#Age": (it) => format.duration(it.age_ms),
    "#Blocks": (it) => format.number(it.blocked),
    "To end it": (it) => h("code", `ctl db terminate ${name} ${it.pid}`),
  });
}

function pastBlockers(name, top) {
  const past = (top.past_blockers ?? []).filter((it) => it.database === name);
  if (!past.length) return empty("No statement has blocked writers for a second.");
  return table(past, (it) => `${it.node} ${it.text}`, {
    Statement: blocker,
    "#Held the lock": (it) => format.duration(it.age_ms),
    "#Blocked writers": (it) => format.number(it.blocked),
  });
}

function topStatements(statements) {
  if (!statements.length) return empty("No statements have been recorded.");
  return table(statements.slice(0, MAX_STATEMENTS), (it) => `${it.node} ${it.text}`, {
    Statement: sql,
    Node: (it) => it.node,
    "#Calls": (it) => format.number(it.calls),
    "#Mean": (it) => format.duration(it.total_ms / (it.calls || 1)),
    "#Longest": (it) => format.duration(it.longest_ms),
    "#Total": (it) => format.duration(it.total_ms),
  });
}

function statements(status, name, engine) {
  if (!can.administer()) return section("Slow queries", empty("Only admins can read statements, since these can contain stored data."));
  const top = read("roles/db", { everyMs: failures(status, "store", name).length ? 3000 : 15_000 });
  // The embedded engine counts statements by node, not by database.
  const [title, select] = engine === "postgres"
    ? ["Statements by total time", (it) => (it.postgres ?? []).filter(({ database }) => database === name)]
    : ["Statements by total time, of all embedded databases", (it) => it.statements];
  return [
    section("Blockers and long transactions", loaded(top, (it) => sessions(name, it))),
    engine === "embedded" && section("Blockers of the last day", loaded(top, (it) => pastBlockers(name, it))),
    section("Slow queries", loaded(top, (it) => slowQueries(name, it))),
    section(title, loaded(top, (it) => topStatements(select(it)))),
  ];
}

function databasePage(status, name, shards) {
  const parent = { label: "Databases", href: link(["databases"]) };
  if (!shards.length) return [heading(name, { parent }), empty("There is no such database.")];
  const [{ engine }] = shards;
  const history = graphs([
    { title: "Reads and writes", lines: { db_reads: "reads", db_writes: "writes" } },
    { title: "Replication lag", by: "node", lines: { replication_lag: ({ node }) => node } },
  ], { app: name });
  return [
    heading(name, { parent, badges: badges(status, shards), controls: periodPicker() }),
    failureNotices(failures(status, "store", name)),
    h(shards.length > 1 ? "div.stack.wide" : "div.columns",
      section("Replicas", h("div.cards", shards.map((shard) => h("div.card.stack", { key: shard.shard },
        shards.length > 1 && h("h3", `Shard ${shard.shard}`), replicaSet(shard, (node) => promoteButton(shard, node)))))),
      (engine === "embedded" || shards.length > 1) && can.inspect(name) && section("Shard map", loaded(read(encoded`roles/db/${name}/shards`, { everyMs: 10_000 }), shardMap))),
    history,
    statements(status, name, engine),
  ];
}

export function databasesPage(status, selected) {
  const shardsOf = (name) => status.db.filter((shard) => shard.database === name);
  if (selected) return databasePage(status, selected, shardsOf(selected));
  const names = [...new Set(status.db.map((shard) => shard.database))];
  if (!names.length) {
    return [heading("Databases"), empty(prose("There are no SQL databases. An app gets one with `[db]` in its rung.toml.")), redisStores(status)];
  }
  const card = (name) => h("div.card.stack", { key: name },
    h("div.row", h("h3.grow", h("a", { href: link(["databases", name]) }, name)), badges(status, shardsOf(name))),
    replicaSet(shardsOf(name)[0]));
  return [
    heading("Databases", { controls: periodPicker() }),
    h("div.cards", names.map(card)),
    graphs([
      { title: "Queries", lines: { queries: "all", query_errors: ["errors", "bad"] } },
      { title: "Replication lag", by: "app", lines: { replication_lag: ({ app }) => app } },
    ]),
    redisStores(status),
  ];
}
