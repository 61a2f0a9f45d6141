// Sends statements to the node. A target is a database and a credential.
const MAX_ROWS = 1000, MAX_BYTES = 8 << 20;
// The node ends a statement after 60 s, and waits 10 s for a leader. These are for a node that hangs.
const STATEMENT_TIMEOUT_MS = 120000, LOOKUP_TIMEOUT_MS = 30000;

// The name `_dqlite_console` marks a statement as dqlite's own in the list of the costliest ones.
const SCHEMA_VERSION = "SELECT schema_version FROM pragma_schema_version AS _dqlite_console";
const ROLLBACK = "ROLLBACK TRANSACTION _dqlite_console";

const NO_SETTINGS = "This has no lasting effect: each statement of the console has a connection of its own, with foreign keys on. For settings and temporary tables, use the shell.";

// An error whose message states the outcome itself. Any other error says nothing about a write.
class NodeError extends Error {
  constructor(message, code = null) {
    super(message);
    this.code = code;
  }
}

// The node words its errors for programs, which have transactions and bearer tokens.
function errorOf({ code, message }, mayWrite) {
  const cause = message.match(/\((.*)\)$/s)?.[1] ?? message;
  const stopped = `The statement has not finished, and has changed nothing: ${cause}. Run it again, or use the shell if it takes long.`;
  const texts = {
    SQL_MANY_STATEMENTS: "The console runs one statement at a time.",
    DQLITE_UNAUTHORIZED: message.replace(/^the bearer token/, "The credential"),
    DQLITE_SESSION_KILLED: "An administrator has ended the statement. It has changed nothing.",
    DQLITE_SESSION_LOST: stopped,
    DQLITE_OUTCOME_UNKNOWN: stopped,
  };
  if (code === "DQLITE_OUTCOME_UNKNOWN" && mayWrite) return new Trouble("The leader has not confirmed it", `The cause: ${cause}.`);
  return new NodeError(texts[code] ?? message, code);
}

async function post(endpoint, { database, credential }, body, { signal, timeout = LOOKUP_TIMEOUT_MS, headers } = {}) {
  if (!database) throw new NodeError("Choose a database first.");
  if (/[^\x20-\x7e]/.test(credential)) throw new NodeError("A credential or a key has only ASCII characters.");

  signal = AbortSignal.any([AbortSignal.timeout(timeout), ...signal ? [signal] : []]);
  const path = `sql/${endpoint}?${encodeURIComponent(database)}`;
  const response = await request(path, credential, { method: "POST", body: JSON.stringify(body), headers, signal });
  if (response.ok) return response;

  if (response.status === 409) throw new Trouble("The answer was lost", "The node has not run the statement a second time.");
  // A proxy's own error says nothing about the statement, and may be JSON, too.
  const refusal = response.headers.get("Content-Type") === "application/json" && await response.json();
  if (/^(DQLITE|SQL)/.test(refusal.code)) throw errorOf(refusal, false);
  const trouble = await troubleOfResponse(response);
  throw trouble.isRefusal ? new NodeError(`${trouble.title}. ${trouble.message}`) : trouble;
}

// Sends one request on a stream of its own, and returns its result or its error.
async function askOnce(target, asked, signal) {
  const response = await post("pipeline", target, { requests: [asked, { type: "close" }] }, { signal });
  const { results: [{ response: answer, error }] } = await response.json();
  return { result: answer?.result, error: error && errorOf(error, false) };
}
const describe = (target, sql, signal) => askOnce(target, { type: "describe", sql }, signal);

// A node opens any name, and the first write would create that database. The rule is that of the
// client's `existence.rs`: a database exists if it has ever had a table, or if the node lists it.
async function requireDatabase(target, signal) {
  const { result, error } = await askOnce(target, { type: "execute", stmt: { sql: SCHEMA_VERSION } }, signal);
  if (error) throw error;
  if (result.rows[0][0].value !== "0") return;

  const { databases: [first] } = await findDatabases(target.database);
  if (first?.name !== target.database) throw new NodeError(`No such database: ${target.database}. The console creates none.`);
}

// Yields the entries of a cursor. It yields null each time that it has read more than MAX_BYTES.
async function* entriesOf(response) {
  const reader = response.body.getReader(), decoder = new TextDecoder();
  let rest = "", size = 0;
  try {
    for (let part = await reader.read(); !part.done; part = await reader.read()) {
      const lines = decoder.decode(part.value, { stream: true }).split("\n");
      lines[0] = rest + lines[0];
      rest = lines.pop();
      for (const line of lines) yield JSON.parse(line);

      size += part.value.length;
      if (size > MAX_BYTES) yield null;
    }
  } finally {
    // This closes the connection, and the node ends the statement.
    reader.cancel().catch(() => {});
  }
}

// Runs one statement on a stream of its own, and returns the beginning of its result.
async function run(target, sql, { args = [], isReadOnly = true, mayWrite = false, timeout, signal }) {
  const stmt = { sql, args: args.map(value => value === null ? { type: "null" } : { type: "text", value }) };
  const steps = isReadOnly
    ? [{ stmt: { sql: "BEGIN TRANSACTION READONLY" } }, { stmt, condition: { type: "ok", step: 0 } }]
    : [{ stmt }];
  const last = steps.length;
  steps.push({ stmt: { sql: ROLLBACK }, condition: { type: "not", cond: { type: "is_autocommit" } } });
  // The browser repeats a request whose connection breaks; see `repeats.rs`.
  const headers = mayWrite ? { "Dqlite-Request-Id": crypto.getRandomValues(new Uint32Array(4)).join("-") } : {};

  const result = { columns: [], rows: [], changes: 0, isCut: false };
  let baton = null, step = null, hasEnded = false;
  try {
    for await (const entry of entriesOf(await post("cursor", target, { batch: { steps } }, { signal, timeout, headers }))) {
      if (entry === null || (entry.type === "row" && result.rows.length === MAX_ROWS)) {
        // `UPDATE … RETURNING` commits after its last row, so a write is read to its end.
        result.isCut = true;
        if (mayWrite) continue;
        return result;
      }
      if (entry.error && hasEnded) break;
      if (entry.error) throw errorOf(entry.error, mayWrite);
      if (!entry.type) baton = entry.baton;
      if (entry.type === "step_begin") step = entry.step;

      if (step === last && !isReadOnly) throw new NodeError("The console commits each statement by itself, so it has rolled this transaction back.");
      if (step !== last - 1) continue;
      if (entry.type === "step_begin") result.columns = entry.cols.map(one => one.name);
      if (entry.type === "row" && !result.isCut) result.rows.push(entry.row);
      if (entry.type === "step_end") [result.changes, hasEnded] = [entry.affected_row_count, true];
    }
    if (!hasEnded) throw silence("The answer is incomplete.");

    // After `PRAGMA foreign_keys=OFF`, the user would drop a table and lose the rows of its children.
    // A long `RETURNING` has such a baton, too, because it is sent before the statement ends.
    if (baton?.startsWith("s.") && !(mayWrite && result.changes && result.rows.length)) throw new NodeError(NO_SETTINGS);
    return result;
  } finally {
    // A PRAGMA or a temporary table would keep the session until it expires.
    if (baton) post("pipeline", target, { baton, requests: [{ type: "close" }] }).catch(() => {});
  }
}
