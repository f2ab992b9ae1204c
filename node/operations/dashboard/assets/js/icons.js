// Line icons on a grid of 24 by 24.

import { h } from "./dom.js";

const PATHS = {
  overview: "M3 9h5v6H3zM16 3h5v6h-5zM16 15h5v6h-5zM8 12h4M16 6h-4v12h4",
  apps: "M4 4h6v6H4zM14 4h6v6h-6zM4 14h6v6H4zM14 14h6v6h-6z",
  nodes: "M3 4h18v6H3zM3 14h18v6H3zM7 7h.01M7 17h.01",
  capacity: "M5 19a9 9 0 1 1 14 0zM12 14l4-5",
  databases: "M4 6a8 3 0 1 0 16 0A8 3 0 1 0 4 6v12a8 3 0 0 0 16 0V6M4 12a8 3 0 0 0 16 0",
  queues: "M4 7v10M9 7v10M14 7v10M18 9l3 3-3 3",
  caches: "M13 3 5 14h6l-1 7 9-11h-6z",
  buckets: "M4 6a8 2.5 0 1 0 16 0A8 2.5 0 1 0 4 6l2 13a6 2 0 0 0 12 0l2-13",
  certificates: "M5 11h14v10H5zM8 11V7a4 4 0 0 1 8 0v4",
  backups: "M3 4h18v5H3zM5 9v11h14V9M10 13h4",
  alerts: "M4 17h16l-2-3v-4a6 6 0 0 0-12 0v4zM10 21h4",
  activity: "M3 12h4l3-7 4 14 3-7h4",
  good: "m5 12.5 4.5 4.5L19 7",
  warn: "M12 4 2.5 20h19zM12 10v4M12 17h.01",
  bad: "M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18M12 8v5M12 16h.01",
  info: "M12 3a9 9 0 1 0 0 18 9 9 0 0 0 0-18M12 7v5l3 2",
  theme: "M20 14a8 8 0 1 1-10-10 7 7 0 0 0 10 10",
  leave: "M10 4H5v16h5M15 8l4 4-4 4M19 12H9",
};

export const icon = (name) => h("svg.icon", { viewBox: "0 0 24 24", "aria-hidden": "true" }, h("path", { d: PATHS[name] }));
