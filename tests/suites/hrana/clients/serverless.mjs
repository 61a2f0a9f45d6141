import assert from "node:assert/strict";
import { connect } from "@tursodatabase/serverless";
import { authToken, failOver, url } from "./cluster.mjs";

const conn = connect({ url, authToken });
await conn.exec("CREATE TABLE t (id INTEGER PRIMARY KEY, name VARCHAR(20))");

const insert = await conn.prepare("INSERT INTO t VALUES (?, ?)");
assert.equal(Number((await insert.run([1, "Ada"])).lastInsertRowid), 1);
const select = await conn.prepare("SELECT id, name FROM t ORDER BY id");
assert.deepEqual(select.columns().map((column) => column.type), ["INTEGER", "VARCHAR(20)"]);
await conn.transaction(() => insert.run([2, "Bob"])).concurrent();

// More than a cursor holds back.
const numbers = await conn.prepare(
  "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 5000) " +
    "SELECT i FROM n",
);
assert.equal((await numbers.all()).length, 5000);

// This driver forgets its transaction after any status but 200.
await conn.exec("BEGIN");
await insert.run([3, "Cy"]);
await assert.rejects(insert.run([4, "x".repeat(17 << 20)]), /larger than 16 MiB/);
await insert.run([5, "Di"]);
await failOver();
await assert.rejects(insert.run([6, "Ed"]), /had no effect/);
await assert.rejects(insert.run([7, "Flo"]), /had no effect/);
await assert.rejects(conn.exec("COMMIT"), /had no effect/);

assert.deepEqual((await select.all()).map((row) => row.name), ["Ada", "Bob"]);
await conn.close();
console.log("passed");
