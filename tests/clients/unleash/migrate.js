import { create } from "unleash-server";

// Migrates the schema and creates the first admin, without listening on a port.
const unleash = await create({ disableScheduler: true });
await unleash.stop();
console.log("The database is up to date");
// Unleash leaves timers running.
process.exit(0);
