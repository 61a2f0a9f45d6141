import assert from "node:assert/strict";
import { LibsqlDialect } from "@libsql/kysely-libsql";
import { Kysely } from "kysely";
import { Migrator } from "kysely/migration";
import { authToken, failOver, url } from "./cluster.mjs";

const db = new Kysely({ dialect: new LibsqlDialect({ url, authToken }) });
const add = (on, id) => on.insertInto("t").values({ id }).executeTakeFirstOrThrow();

const up = (db) =>
  db.schema.createTable("t").addColumn("id", "integer", (it) => it.primaryKey()).execute();
const provider = { getMigrations: async () => ({ first: { up } }) };
assert.ifError((await new Migrator({ db, provider }).migrateToLatest()).error);

const inserted = await add(db, 5);
assert.deepEqual([inserted.insertId, inserted.numInsertedOrUpdatedRows], [5n, 1n]);
await db.transaction().execute((transaction) => add(transaction, 6));

const lost = db.transaction().execute(async (transaction) => {
  await add(transaction, 7);
  await failOver();
  await add(transaction, 8);
});
await assert.rejects(lost, /had no effect/);
assert.deepEqual((await db.selectFrom("t").select("id").execute()).map((row) => row.id), [5, 6]);
console.log("passed");
