// Off-site backups: how far behind each store is, and the last trial restore.

import { h } from "../dom.js";
import * as format from "../format.js";
import { read } from "../store.js";
import { ago, badge, empty, heading, loaded, meter, muted, notice, prose, stats } from "../ui.js";

/** The default threshold of the alert `backup-behind`. */
const BEHIND_MS = 15 * 60_000;

function storeMeter({ store, shard, complete_ms, pending_bytes, problem }, now) {
  const name = (store || "configuration") + (shard ? `, shard ${shard}` : "");
  const delay = complete_ms && Math.max(0, now - complete_ms);
  const pending = pending_bytes ? `, ${format.bytes(pending_bytes)} to upload` : "";
  return [
    meter(name, complete_ms ? delay / BEHIND_MS : 1, (complete_ms ? `${format.duration(delay)} behind` : "no backup yet") + pending),
    problem && notice("bad", prose(problem)),
  ];
}

function backupCard({ name, newest_ms, stores }, now) {
  const state = !newest_ms ? badge("not restorable", "bad") : now - newest_ms > BEHIND_MS ? badge("behind", "warn") : badge("up to date", "good");
  return h("div.card.stack", { key: name },
    h("div", h("div.row", h("h3.grow", name), state), newest_ms && muted(`Restorable up to ${format.time(newest_ms)}`)),
    stores.map((store) => storeMeter(store, now)));
}

function backups({ target, keep_ms, now_ms, configuration, apps, trial, paused }) {
  if (!target) return notice("warn", prose("Off-site backups are not set up. Start them with `ctl backup setup`."));
  const cluster = { name: "Cluster configuration", newest_ms: configuration?.complete_ms, stores: configuration ? [configuration] : [] };
  return [
    h("div.notices",
      trial?.problems.map((problem) => notice("bad", ["The trial restore failed: ", prose(problem)])),
      paused.length > 0 && notice("warn", prose(`Workers and cron jobs are paused after a restore: ${paused.join(", ")}. Start them with \`ctl backup resume\`.`))),
    h("div.card.stack", h("div", muted("Target "), h("code", target.url)), stats(
      ["Retention", format.duration(keep_ms)],
      ["Last trial restore", trial ? ago(trial.at_ms) : "none yet"],
      trial && ["Its result", trial.problems.length ? "failed" : trial.sampled ? "passed on a sample" : "passed", trial.problems.length > 0 && "bad"])),
    h("div.cards", [cluster, ...apps].map((app) => backupCard(app, now_ms))),
    !apps.length && empty("There are no apps to back up."),
  ];
}

export const backupsPage = () => [heading("Backups"), loaded(read("roles/control/backup"), backups)];
