import { start } from "unleash-server";

// The release command migrates, so that instances never do so concurrently.
await start({ db: { disableMigration: true } });
