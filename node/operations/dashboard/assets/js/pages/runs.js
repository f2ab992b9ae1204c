// An app's cron jobs and recent runs.

import { runCronButton } from "../actions.js";
import { encoded } from "../api.js";
import { h } from "../dom.js";
import * as format from "../format.js";
import { can } from "../session.js";
import { read } from "../store.js";
import { ago, badge, empty, loaded, muted, prose, section, table } from "../ui.js";

const KINDS = { build: "Build", release: "Release command", console: "Command" };

function resultBadge(result) {
  if (!result) return badge("running", "info");
  const { outcome, code, signal } = result.outcome;
  if (outcome === "exited") return code === 0 ? badge("succeeded", "good") : badge(`exit status ${code}`, "bad");
  if (outcome === "signaled") return badge(`signal ${signal}`, "bad");
  return badge(outcome.replaceAll("-", " "), outcome === "canceled" ? null : "bad");
}

function cronJobs(app, jobs) {
  if (!jobs.length) return empty(prose("This app has no `[cron.NAME]` section."));
  return table(jobs, (job) => job.name, {
    Job: (job) => [h("strong", job.name), h("div", h("code", job.command))],
    Schedule: (job) => [h("code", job.schedule), muted(` ${job.timezone}`)],
    "Last run": ({ last, running }) => {
      if (running != null) return resultBadge(null);
      return last ? [resultBadge(last.result), muted(" ", ago(last.ended_ms), `, took ${format.duration(last.ended_ms - last.started_ms)}`)] : "never";
    },
    "Next run": (job) => [ago(job.next_ms), job.skipped > 0 && [" ", badge(`${job.skipped} skipped`, "warn")]],
    Actions: can.operate(app) && runCronButton,
  });
}

function recentRuns(runs) {
  if (!runs.length) return empty("There are no recent runs.");
  return table(runs, (run) => run.id, {
    Run: ({ id, kind }) => [KINDS[kind.kind] ?? `Cron job ${kind.name}`, muted(` #${id}`)],
    Result: ({ result }) => [resultBadge(result), result?.detail && h("pre.detail", result.detail)],
    Started: (run) => ago(run.started_ms),
    Node: (run) => run.node ?? "–",
    "#Release": (run) => run.release,
  });
}

export function runsTab({ name }) {
  return [
    section("Cron jobs", loaded(read("roles/web/cron"), (jobs) => cronJobs(name, jobs.filter((job) => job.app === name)))),
    section("Recent runs", loaded(read(encoded`roles/web/runs/${name}`), recentRuns)),
  ];
}
