import assert from "node:assert/strict";
import { createClient } from "@libsql/client";
import { authToken, failOver, url } from "./cluster.mjs";

const client = createClient({ url, authToken, intMode: "bigint" });
const column = async (sql) => (await client.execute(sql)).rows.map((row) => row[0]);
const add = (id) => ({ sql: "INSERT INTO t (id) VALUES (?)", args: [id] });

await client.executeMultiple(`
  CREATE TABLE t (id INTEGER PRIMARY KEY, name VARCHAR(20));
  CREATE TABLE child (parent REFERENCES t ON DELETE CASCADE);
`);

// Values, names and types.
const values = [null, 2n ** 63n - 1n, 0.1 + 0.2, "é😀", new Uint8Array([0, 255]).buffer];
const echoed = await client.execute({ sql: "SELECT ?, ?, ?, ?, ?", args: values });
assert.deepEqual(Array.from(echoed.rows[0]), values);
const inserted = await client.execute({
  sql: "INSERT INTO t VALUES (:id, $name) RETURNING name",
  args: { id: 1n, name: "Ada" },
});
assert.deepEqual([inserted.lastInsertRowid, inserted.columnTypes], [1n, ["VARCHAR(20)"]]);

// A batch commits whole or not at all.
await client.batch([add(2n), "INSERT INTO child VALUES (2)"], "write");
await assert.rejects(client.batch([add(3n), add(1n)], "write"), { code: "SQLITE_CONSTRAINT" });
await assert.rejects(client.batch([add(3n)], "read"), { code: "SQLITE_READONLY" });
assert.deepEqual(await column("SELECT id FROM t"), [1n, 2n]);

// A migration rebuilds a table without its cascade.
const rebuild = [
  "CREATE TABLE new_t (id INTEGER PRIMARY KEY)",
  "INSERT INTO new_t SELECT id FROM t",
  "DROP TABLE t",
  "ALTER TABLE new_t RENAME TO t",
];
await client.migrate(rebuild);
await client.batch(["PRAGMA foreign_keys=off", ...rebuild], "write");
for (const sql of ["PRAGMA foreign_keys=off", ...rebuild, "PRAGMA foreign_keys=on"]) {
  await client.execute(sql);
}
assert.deepEqual(await column("SELECT parent FROM child"), [2n]);

// Writers wait for each other.
await Promise.all(
  [10n, 11n, 12n, 13n].map(async (id) => {
    const transaction = await client.transaction("write");
    await transaction.execute(add(id));
    await transaction.batch([add(id + 10n)]);
    await transaction.commit();
  }),
);
assert.deepEqual(await column("SELECT count(*) FROM t"), [10n]);

// Nothing of a lost transaction commits, although the program goes on.
const lost = await client.transaction("write");
await lost.execute(add(30n));
await failOver();
await assert.rejects(lost.execute(add(31n)), { code: "DQLITE_SESSION_LOST" });
await assert.rejects(lost.commit(), { code: "DQLITE_SESSION_LOST" });
assert.deepEqual(await column("SELECT id FROM t WHERE id >= 30"), []);

const stranger = createClient({ url, authToken: "guessed" });
await assert.rejects(stranger.execute("SELECT 1"), /limited credential/);
console.log("passed");
