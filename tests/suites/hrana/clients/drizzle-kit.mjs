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

// `push` sends each statement of a rebuild on a stream of its own.
const blog = `
export const posts = sqliteTable("posts", {
  id: integer().primaryKey(),
  title: text().default("a"),
});
export const comments = sqliteTable("comments", {
  post: integer().references(() => posts.id, { onDelete: "cascade" }),
});`;
const schema = readFileSync("schema.mjs", "utf8");
writeFileSync("schema.mjs", schema + blog);
kit("push", "generated");
await client.executeMultiple("INSERT INTO posts (id) VALUES (1); INSERT INTO comments VALUES (1)");

writeFileSync("schema.mjs", schema + blog.replace('"a"', '"b"'));
kit("push", "generated");
const added = await client.execute("INSERT INTO posts DEFAULT VALUES RETURNING title");
assert.equal(added.rows[0].title, "b");
assert.equal((await client.execute("SELECT post FROM comments")).rows.length, 1);

kit("pull", "pulled");
assert.match(readFileSync("pulled/schema.ts", "utf8"), /sqliteTable\("users"/);
console.log("passed");
