import { integer, sqliteTable, text } from "drizzle-orm/sqlite-core";

export const users = sqliteTable("users", {
  id: integer().primaryKey(),
  name: text().notNull().unique(),
  born: integer({ mode: "timestamp" }),
  tags: text({ mode: "json" }),
});
