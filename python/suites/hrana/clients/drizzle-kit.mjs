import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { createClient } from "@libsql/client";
import { authToken, url } from "./cluster.mjs";

function kit(command, out) {
  // This dialect ignores the field `authToken`.
  const dbCredentials = { url: `${url}?authToken=${authToken}` };
  const config = { dialect: "sqlite", schema: "./schema.mjs", out, dbCredentials };
  writeFileSync("config.json", JSON.stringify(config));
  execFileSync("node", ["node_modules/drizzle-kit/bin.cjs", command, "--config", "config.json"]);
}

const client = createClient({ url, authToken });
kit("generate", "generated");
kit("migrate", "generated");
await client.execute("INSERT INTO users (name) VALUES ('Ada')");

// A changed column makes the migration rebuild the table.
writeFileSync("schema.mjs", readFileSync("schema.mjs", "utf8").replace(".notNull()", ""));
kit("generate", "generated");
kit("migrate", "generated");
await client.execute("INSERT INTO users (name) VALUES (NULL)");
const { rows } = await client.execute("SELECT name FROM users ORDER BY id");
assert.deepEqual(rows.map((row) => row.name), ["Ada", null]);

kit("pull", "pulled");
assert.match(readFileSync("pulled/schema.ts", "utf8"), /sqliteTable\("users"/);
console.log("passed");
