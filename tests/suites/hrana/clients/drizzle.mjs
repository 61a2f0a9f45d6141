import assert from "node:assert/strict";
import { mkdirSync, writeFileSync } from "node:fs";
import { eq } from "drizzle-orm";
import { drizzle } from "drizzle-orm/libsql";
import { migrate } from "drizzle-orm/libsql/migrator";
import { authToken, failOver, url } from "./cluster.mjs";
import { users } from "./schema.mjs";

const db = drizzle({ connection: { url, authToken }, schema: { users } });
const names = async () => (await db.query.users.findMany()).map((user) => user.name).sort();

// Each migration runs once.
const migrations = [
  "CREATE TABLE users (id integer PRIMARY KEY, name text NOT NULL UNIQUE, born integer);",
  "ALTER TABLE users ADD tags text;--> statement-breakpoint\nCREATE INDEX born ON users (born);",
];
const entries = [];
mkdirSync("migrations/meta", { recursive: true });
for (const [idx, sql] of migrations.entries()) {
  entries.push({ idx, when: idx + 1, tag: `000${idx}`, breakpoints: true });
  writeFileSync(`migrations/000${idx}.sql`, sql);
  writeFileSync("migrations/meta/_journal.json", JSON.stringify({ entries }));
  await migrate(db, { migrationsFolder: "migrations" });
}

const ada = { name: "Ada", born: new Date("1815-12-10"), tags: ["engine"] };
assert.deepEqual(await db.insert(users).values(ada).returning(), [{ id: 1, ...ada }]);
const [, updated] = await db.batch([
  db.insert(users).values({ name: "Bob" }),
  db.update(users).set({ name: "Bea" }).where(eq(users.name, "Bob")),
]);
assert.equal(updated.rowsAffected, 1);

// An inner transaction is a savepoint.
await db.transaction(async (outer) => {
  await outer.insert(users).values({ name: "Cy" });
  const inner = outer.transaction(async (inner) => {
    await inner.insert(users).values({ name: "Di" });
    await inner.insert(users).values({ name: "Ada" });
  });
  await assert.rejects(inner, (error) => error.cause.code === "SQLITE_CONSTRAINT");
});
assert.deepEqual(await names(), ["Ada", "Bea", "Cy"]);

// A program that swallows the errors of a lost transaction learns of them at its commit.
const lost = db.transaction(async (transaction) => {
  await transaction.insert(users).values({ name: "Ed" });
  await failOver();
  await transaction.insert(users).values({ name: "Flo" }).catch(() => {});
});
await assert.rejects(lost, { code: "DQLITE_SESSION_LOST" });
assert.deepEqual(await names(), ["Ada", "Bea", "Cy"]);
console.log("passed");
