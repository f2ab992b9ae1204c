// Polls the resources that the current page reads, and renders it again when one arrives.

import { get, getLines } from "./api.js";
import { close, session } from "./session.js";

const TICK_MS = 1000;
const RETRY_MS = 5000;
const MAX_UNUSED = 40;

const resources = new Map();
let used = new Set();
let usedBefore = new Set();
let draw = () => {};
let isScheduled = false;

/**
 * Returns `{ value, failure, at }`: the last response and its time, and the failure of a later
 * attempt. The resource is polled for as long as each render reads it.
 */
export function read(path, { everyMs = 5000, lines = false } = {}) {
  const resource = resources.get(path) ?? { path, triedAt: -Infinity };
  // A page that is opened again must not show its old figures as live.
  if (!usedBefore.has(resource) && performance.now() - resource.triedAt >= everyMs) resource.value = undefined;
  // The map is ordered by last use.
  resources.delete(path);
  resources.set(path, Object.assign(resource, { everyMs, lines }));
  used.add(resource);
  return resource;
}

export function start(render) {
  draw = render;
  setInterval(poll, TICK_MS);
  document.addEventListener("visibilitychange", redraw);
  redraw();
}

export function redraw() {
  if (isScheduled) return;
  isScheduled = true;
  requestAnimationFrame(() => {
    isScheduled = false;
    [usedBefore, used] = [used, new Set()];
    if (!session.isOpen) resources.clear();
    draw();
    for (const path of [...resources.keys()].slice(0, -(used.size + MAX_UNUSED))) resources.delete(path);
    poll();
  });
}

/** Polls everything now, for example after a change. */
export function refresh() {
  for (const resource of resources.values()) resource.triedAt = -Infinity;
  redraw();
}

function poll() {
  if (document.hidden || !session.isOpen) return;
  for (const resource of used) {
    const interval = resource.failure ? RETRY_MS : resource.everyMs;
    if (resource.isLoading || performance.now() - resource.triedAt < interval) continue;
    load(resource);
  }
}

async function load(resource) {
  resource.isLoading = true;
  try {
    const value = await (resource.lines ? getLines : get)(resource.path);
    Object.assign(resource, { value, failure: null, at: Date.now() });
  } catch (failure) {
    resource.failure = failure;
    if (failure.status === 401 && session.isOpen) close(failure);
  }
  Object.assign(resource, { isLoading: false, triedAt: performance.now() });
  redraw();
}
