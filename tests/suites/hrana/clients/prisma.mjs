// Calls the adapter as Prisma's client does.

import assert from "node:assert/strict";
import { PrismaLibSql } from "@prisma/adapter-libsql";
import { authToken, failOver, url } from "./cluster.mjs";

const adapter = await new PrismaLibSql({ url, authToken }).connect();
const query = (sql) => ({ sql, args: [], argTypes: [] });
const add = (on, id) => on.executeRaw(query(`INSERT INTO t VALUES (${id}, '2026-01-02', 1)`));

await adapter.executeScript("CREATE TABLE t (id INTEGER PRIMARY KEY, day DATETIME, done BOOLEAN)");
assert.equal(await add(adapter, 1), 1);
await assert.rejects(add(adapter, 1), /UNIQUE constraint failed/);

// The adapter takes these types from the declared ones.
const [int32, dateTime, boolean] = [0, 10, 5];
const result = await adapter.queryRaw(query("SELECT * FROM t"));
assert.deepEqual(result.columnTypes, [int32, dateTime, boolean]);

const kept = await adapter.startTransaction();
await add(kept, 2);
await kept.commit();

const lost = await adapter.startTransaction();
await add(lost, 3);
await failOver();
await assert.rejects(add(lost, 4), /had no effect/);
await lost.rollback();
assert.equal((await adapter.queryRaw(query("SELECT id FROM t"))).rows.length, 2);
console.log("passed");
