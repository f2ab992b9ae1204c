// Attributes failures to tiers. Load balancers count the 5xx responses, but rarely cause them.

import { read } from "./store.js";

export const FAILING_RATIO = 0.05;
export const errorRatio = ({ traffic }) => (traffic?.requests ? (traffic.errors + (traffic.abandoned ?? 0)) / traffic.requests : null);
const unserved = ({ traffic }) => (traffic?.rejected ?? 0) + (traffic?.abandoned ?? 0);
export const isOverloaded = (app) => unserved(app) > 0 && unserved(app) >= FAILING_RATIO * app.traffic.requests;

/** By the first word of a limit's name. Other limits start with the name of their tier. */
const TIER_OF_LIMIT = { http: "lb", postgres: "db", s3: "files" };
const isDown = ({ want, healthy }) => want > 0 && healthy === 0;

/** Enough for a worker that scales from zero to start. */
const MAX_UNCONSUMED_MS = 30_000;

/** Backlogs in a database or in Redis have a `source`, and their consumers are not known. */
export const isUnconsumed = (queue) => !queue.source && queue.ready > 0 && queue.consumers === 0 && queue.oldest_ms > MAX_UNCONSUMED_MS;

export function unconsumedQueues(status) {
  const hasQueues = status.nodes.some((node) => node.roles.includes("queue"));
  return hasQueues ? read("roles/queue").value?.queues.filter(isUnconsumed) ?? [] : [];
}

/** The present failures that `ctl doctor` has found, of all or of an `app`, `store` or `node`. */
export function failures(status, key, name) {
  // A failure of an app on a node, such as a blocker, is not a failure of that node.
  return (status.failures ?? []).filter((it) => !key || (it[key] === name && !(key === "node" && it.app)));
}

function tierOf({ check, store }) {
  if (check === "backlog") return "queue";
  return store?.includes("/") ? store.split("/")[0].replace("volume", "web") : store && "db";
}

/** Returns `{ tier, reason }` for each failure in the cluster's status. */
export function faults(status) {
  const found = [];
  const add = (tier, reason) => found.push({ tier, reason });
  const unavailable = new Set(status.db.filter((shard) => !shard.primary).map((shard) => shard.database));
  for (const name of unavailable) add("db", `${name} has no primary`);
  for (const { rule, subject, summary } of status.alerts ?? []) {
    const parts = subject.split("/");
    if (rule === "role-down") {
      add(subject, summary);
    } else if (rule === "store-down" && !unavailable.has(subject)) {
      add(parts.length > 1 ? parts[0] : "db", summary);
      unavailable.add(parts.at(-1));
    } else if (rule === "limit-reached") {
      const [word] = parts.at(-1).split("-");
      add(TIER_OF_LIMIT[word] ?? word, summary);
    }
  }
  for (const failure of failures(status).filter((it) => tierOf(it) && !unavailable.has(it.app))) add(tierOf(failure), failure.message.split(": ")[0]);
  // The errors of an app that has lost a store count against that store.
  for (const app of status.apps.filter((it) => it.release && !it.maintenance && !unavailable.has(it.name))) {
    if (isDown(app.web) || app.stopped) add("web", `${app.name} has no healthy instance`);
    else if (isOverloaded(app)) add("web", `${app.name} is overloaded: ${app.traffic.rejected} requests were rejected and ${app.traffic.abandoned} abandoned in the last minute`);
    else if (errorRatio(app) >= FAILING_RATIO) add("web", `${Math.round(100 * errorRatio(app))}% of the requests to ${app.name} failed in the last minute`);
    for (const worker of (app.workers ?? []).filter(isDown)) add("worker", `${app.name}/${worker.name} has no healthy instance`);
  }
  for (const { app, name } of unconsumedQueues(status)) add("queue", `${app}/${name} has old jobs and no consumer`);
  return found;
}
