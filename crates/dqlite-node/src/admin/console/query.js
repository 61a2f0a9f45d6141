const MAX_ROWS = 1000, MAX_BYTES = 8 << 20, MAX_CELLS = 20000, MAX_CELL_LENGTH = 200, FIRST_ROWS = 100;
const STATUS_TIMEOUT_MS = 30000, STATUS_PAUSE_MS = 2000;

// The alias marks these statements as dqlite's own in the list of the costliest ones.
const TABLES = `SELECT name, type FROM sqlite_schema AS _dqlite_console
  WHERE type IN ('table', 'view') AND name NOT GLOB 'sqlite_*' ORDER BY name GLOB '_dqlite_*', name`;
const COLUMNS = `SELECT name AS "Name", type AS "Type", iif("notnull", 'yes', '') AS "Not null",
  coalesce(dflt_value, '') AS "Default", iif(pk, 'yes', '') AS "Primary key"
  FROM pragma_table_xinfo(?) AS _dqlite_console WHERE hidden != 1`;
const INDEXES = `SELECT _dqlite_console.name AS "Name",
  (SELECT group_concat(coalesce(part.name, '(expression)'), ', ') FROM pragma_index_info(_dqlite_console.name) AS part) AS "Columns",
  iif("unique", 'yes', '') AS "Unique", iif(partial, 'yes', '') AS "Partial"
  FROM pragma_index_list(?) AS _dqlite_console ORDER BY 1`;

const NO_SETTINGS = "This has no lasting effect: each statement of the console has a connection of its own, with foreign keys on. For settings and temporary tables, use the shell.";

// What the user has started last. A new action cancels the one before it.
let running = null, listing = null;
// The result that the download contains.
let shown = null;
// The file with the key, if that takes the place of a credential.
let keyFile = null;

// ---- Talking to the node

// The credential stays in its field. It enters no URL and no storage.
const currentTarget = () => ({ database: $("#database").value, credential: $("#credential").value.trim() });

async function post(endpoint, { database, credential }, body, signal) {
  if (!database) throw new NodeError("Choose a database first.");
  if (/[^\x20-\x7e]/.test(credential)) throw new NodeError("A credential or a key has only ASCII characters.");
  const url = new URL(`sql/${endpoint}?${encodeURIComponent(database)}`, location.origin + location.pathname);
  const response = await fetch(url, { method: "POST", headers: { "Dqlite-Credential": credential }, body: JSON.stringify(body), signal });
  if (response.ok) return response;

  const text = await response.text();
  const isJson = response.headers.get("Content-Type") === "application/json";
  // A proxy's own error says nothing about the statement.
  if (!isJson && response.status >= 500) throw new Error(text || `status ${response.status}`);
  throw new NodeError(isJson ? JSON.parse(text).message : text);
}

// An error whose message states the outcome itself.
class NodeError extends Error {}

const statementError = ({ code, message }) => new NodeError(code === "SQL_MANY_STATEMENTS" ? "The console runs one statement at a time." : message);

// Yields the entries of a cursor. It yields null and ends if they exceed MAX_BYTES.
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
      if (size > MAX_BYTES) return yield null;
    }
  } finally {
    // This closes the connection, and the node ends the statement.
    reader.cancel().catch(() => {});
  }
}

// Runs one statement on a stream of its own, and returns the beginning of its result.
async function run(target, sql, { args = [], isReadOnly = true, signal }) {
  const stmt = { sql, args: args.map(value => value === null ? { type: "null" } : { type: "text", value }) };
  const steps = isReadOnly
    ? [{ stmt: { sql: "BEGIN TRANSACTION READONLY" } }, { stmt, condition: { type: "ok", step: 0 } }]
    : [{ stmt }];
  const last = steps.length;
  steps.push({ stmt: { sql: "ROLLBACK" }, condition: { type: "not", cond: { type: "is_autocommit" } } });

  const result = { columns: [], rows: [], changes: 0, isCut: false };
  let baton = null, step = null;
  try {
    for await (const entry of entriesOf(await post("cursor", target, { batch: { steps } }, signal))) {
      if (entry === null || (entry.type === "row" && result.rows.length === MAX_ROWS)) return { ...result, isCut: true };
      if (entry.error) throw statementError(entry.error);
      if (!entry.type) baton = entry.baton;
      if (entry.type === "step_begin") step = entry.step;

      if (step === last && !isReadOnly) throw new NodeError("The console commits each statement by itself, so it has rolled this transaction back.");
      if (step !== last - 1) continue;
      if (entry.type === "step_begin") result.columns = entry.cols.map(one => one.name);
      if (entry.type === "row") result.rows.push(entry.row);
      if (entry.type === "step_end") result.changes = entry.affected_row_count;
    }

    // After `PRAGMA foreign_keys=OFF`, the user would drop a table and lose the rows of its children.
    if (baton?.startsWith("s.")) throw new NodeError(NO_SETTINGS);
    return result;
  } finally {
    // A PRAGMA or a temporary table would keep the session until it expires.
    if (baton) post("pipeline", target, { baton, requests: [{ type: "close" }] }).catch(() => {});
  }
}

// Asks the node how many parameters a statement has.
async function countParameters(target, sql, signal) {
  const response = await post("pipeline", target, { requests: [{ type: "describe", sql }, { type: "close" }] }, signal);
  const { results: [described] } = await response.json();
  if (described.error) throw statementError(described.error);
  return described.response.result.params.length;
}

// ---- Values

function textOf({ type, value, base64 }, maxBytes = Infinity) {
  if (type === "blob") {
    const bytes = atob(base64).slice(0, maxBytes);
    return `X'${Array.from(bytes, one => one.charCodeAt(0).toString(16).padStart(2, "0")).join("").toUpperCase()}'`;
  }
  // JSON has no infinity, and does not tell its sign.
  if (type === "float") return value === null ? "±Inf" : String(value).replace(/^-?\d+$/, "$&.0");
  return type === "null" ? "NULL" : value;
}

function cell(value) {
  const text = textOf(value, MAX_CELL_LENGTH);
  const made = el("td", value.type, text.slice(0, MAX_CELL_LENGTH));
  if (text.length <= MAX_CELL_LENGTH) return made;

  const button = el("button", "", "…");
  button.title = button.ariaLabel = "Show the whole value";
  button.addEventListener("click", () => showValue(value));
  made.append(" ", button);
  return made;
}

function showValue(value) {
  // Line breaks and tabs stay. Other control characters could disguise the text.
  $("#value pre").textContent = textOf(value).replace(/\r\n/g, "\n").replace(/[^\n\t]+/g, plain);
  $("#value").showModal();
  $("#value pre").scrollTop = 0;
}

function table({ columns, rows }, empty) {
  if (!rows.length && empty) return el("p", "none", empty);
  const head = el("tr", "", ...columns.map(name => el("th", "", name.slice(0, MAX_CELL_LENGTH))));
  return el("table", "", head, ...rows.map(row => el("tr", "", ...row.map(cell))));
}

// A spreadsheet would run a text such as `=HYPERLINK(…)` as a formula, also in quotes.
// `dqlite import` removes one apostrophe again, so a formula that has some gets one more.
function csvText(text) {
  const inert = /^(?:'*[=+\-@\t\r]|[\s"]*[=+\-@＝＋－＠])/.test(text) ? `'${text}` : text;
  return `"${inert.replaceAll('"', '""')}"`;
}

// Quotes count only at the beginning of a cell. So a spreadsheet whose separator is a semicolon or
// a tab misses ours, and begins a cell inside a text: after its separator, and after a line break.
//
// Such a cell gets an apostrophe if it begins with `=`. Excel also computes one that begins with a
// sign, but `- one` can do nothing: a function needs `(`, a program `|`, and another file `!`. The
// cell may reach into the next columns, so the rest of the line counts.
function guardInnerCells(record) {
  return record.replace(/[\r\n]?[^\r\n]+/g, line => {
    const lastCall = Math.max(...Array.from("(|!（｜！", mark => line.lastIndexOf(mark)));
    const guard = (separator, first, at) => "=＝".includes(first) || at < lastCall ? `${separator}'` : separator;
    return line.replace(/[;\t\r\n](?=(?:[^\S\t]|")*([=+\-@＝＋－＠]))/g, guard);
  });
}

function csv({ columns, rows }) {
  const field = value => value.type === "null" ? "" : value.type === "text" ? csvText(value.value) : textOf(value);
  const lines = [columns.map(csvText), ...rows.map(row => row.map(field))];
  // Without the byte order mark, Excel does not read the file as UTF-8.
  return `\ufeff${lines.map(line => `${guardInnerCells(line.join(","))}\r\n`).join("")}`;
}

// ---- The page

const count = (number, noun) => `${number.toLocaleString("en")} ${noun}${number === 1 ? "" : "s"}`;
const quoted = name => `"${name.replaceAll('"', '""')}"`;

function showOutcome(text, kind = "", content = null) {
  $("#result").hidden = false;
  $("#outcome").className = kind;
  $("#outcome").textContent = plain(text.trim());
  $("#rows").replaceChildren(...content ? [content] : []);
  $("#download").hidden = true;
  shown = null;
}

function showResult(result, started) {
  const took = `${Math.round(performance.now() - started).toLocaleString("en")} ms`;
  if (!result.columns.length) return showOutcome(`Done, ${count(result.changes, "row")} changed, in ${took}`);

  const rows = result.rows.slice(0, Math.floor(MAX_CELLS / result.columns.length));
  const notes = [
    result.isCut ? `Only the first ${count(result.rows.length, "row")}: the console reads up to ${count(MAX_ROWS, "row")} and 8 MiB` : `${count(result.rows.length, "row")} in ${took}`,
    rows.length < result.rows.length && `The page shows ${rows.length} of them`,
  ];
  showOutcome(notes.filter(Boolean).join(". "), result.isCut ? "warn" : "", table({ ...result, rows }));
  $("#download").hidden = false;
  $("#download").textContent = result.isCut ? "Download these rows as CSV" : "Download CSV";
  shown = result;
}

// Runs what the user has asked for, and shows its failure.
async function act(work, mayWrite = false) {
  running?.abort();
  const own = running = new AbortController();
  const setBusy = isBusy => {
    // Another action would cancel a write, and hide that its outcome is unknown.
    $("#source").inert = $("#tables").inert = isBusy && mayWrite;
    $("#run").disabled = $("#plan").disabled = isBusy;
    $("#cancel").disabled = !isBusy;
  };

  setBusy(true);
  showOutcome("Running…");
  try {
    await work(currentTarget(), own.signal);
  } catch (error) {
    if (running !== own) return;
    const doubt = mayWrite ? " A write may have committed all the same; look before you repeat it." : "";
    if (error instanceof NodeError) showOutcome(error.message, "bad");
    else if (own.signal.aborted) showOutcome(`Cancelled.${doubt}`, "warn");
    else showOutcome(`The node has not answered (${error.message}).${doubt}`, "bad");
  } finally {
    if (running === own) {
      running = null;
      setBusy(false);
    }
  }
}

function runStatement() {
  const isReadOnly = $("#readonly").checked;
  leaveTable();
  return act(async (target, signal) => {
    const started = performance.now();
    showResult(await run(target, $("#sql").value, { isReadOnly, signal }), started);
    if (!isReadOnly) listTables();
  }, !isReadOnly);
}

function showPlan() {
  leaveTable();
  return act(async (target, signal) => {
    // SQLite plans for NULL as for a parameter whose value it does not know.
    const sql = `EXPLAIN QUERY PLAN ${$("#sql").value}`;
    const args = Array(await countParameters(target, sql, signal)).fill(null);
    const { rows } = await run(target, sql, { args, signal });

    const depths = new Map();
    const lines = rows.map(([id, parent, , detail]) => {
      depths.set(id.value, (depths.get(parent.value) ?? -1) + 1);
      return el("tr", "", el("td", "", "    ".repeat(depths.get(id.value)) + detail.value));
    });
    showOutcome(lines.length ? "Query plan" : "This statement has no query plan.", "", el("table", "", ...lines));
  });
}

function showTable(name, button) {
  leaveTable();
  button.setAttribute("aria-current", "true");
  $("#sql").value = `SELECT * FROM ${quoted(name)} LIMIT ${FIRST_ROWS}`;
  const firstRows = `SELECT * FROM ${quoted(name)} AS _dqlite_console LIMIT ${FIRST_ROWS}`;

  return act(async (target, signal) => {
    const [columns, indexes] = await Promise.all([COLUMNS, INDEXES].map(sql => run(target, sql, { args: [name], signal })));
    $("#structure h2").textContent = plain(`Columns of ${name}`);
    $("#columns").replaceChildren(table(columns, "The table no longer exists."));
    $("#indexes").replaceChildren(table(indexes, "It has no index."));
    $("#structure").hidden = false;

    const started = performance.now();
    showResult(await run(target, firstRows, { signal }), started);
  });
}

function leaveTable() {
  $("#structure").hidden = true;
  $("#tables [aria-current]")?.removeAttribute("aria-current");
}

async function listTables() {
  listing?.abort();
  const own = listing = new AbortController(), target = currentTarget();
  const say = (text, kind = "") => $("#tables").replaceChildren(el("p", `none ${kind}`, text.trim()));
  if (!target.database) return say("This node has no database yet.");
  if (!$("#login").hidden && !target.credential) return say(`Enter ${keyFile ? `the key from ${keyFile}` : "a credential"} to see the tables.`);

  try {
    const { rows, isCut } = await run(target, TABLES, { signal: own.signal });
    if (!rows.length) return say("This database has no table.");
    $("#tables").replaceChildren(...rows.map(([{ value: name }, { value: type }]) => {
      const button = el("button", "", name, type === "view" ? el("small", "", "view") : "");
      button.addEventListener("click", () => showTable(name, button));
      return button;
    }), isCut ? el("p", "none", "There are more.") : "");
  } catch (error) {
    if (listing === own) say(error.message, "bad");
  }
}

// What was allowed for one database or credential must not carry over to the next.
function changeTarget() {
  running?.abort();
  running = null;
  $("#run").disabled = $("#plan").disabled = false;
  $("#cancel").disabled = $("#readonly").checked = $("#result").hidden = true;
  shown = null;
  leaveTable();
  listTables();
}

function download() {
  const link = el("a", "");
  link.href = URL.createObjectURL(new Blob([csv(shown)], { type: "text/csv" }));
  link.download = shown.isCut ? "first-rows.csv" : "result.csv";
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60000);
}

// The status lists only the first databases, and a spare has none. So the user may also name one.
function askForDatabase() {
  const select = $("#database"), other = select.lastChild;
  const name = prompt("Name of the database");
  if (name) other.before(new Option(plain(name), name));
  select.value = name || select.firstChild.value;
}

// Asks until the node has a database, or the user has named one.
async function listDatabases() {
  try {
    const response = await fetch(new URL("status", location.origin + location.pathname), { signal: AbortSignal.timeout(STATUS_TIMEOUT_MS) });
    if (!response.ok) throw new Error(await response.text());
    const status = await response.json();
    if (!$("#database").value) showDatabases(status);
  } catch (error) {
    if (!$("#database").value) $("#tables").replaceChildren(el("p", "none bad", `The node has not answered (${error.message.trim()}). Trying again…`));
  }

  if (!$("#database").value) setTimeout(listDatabases, STATUS_PAUSE_MS);
}

function showDatabases({ databases, database_count, tls, console: { key_file } }) {
  const names = (databases ?? []).map(({ name }) => new Option(plain(name), name));
  $("#database").replaceChildren(...names.length ? names : [new Option("none", "")], new Option("Another…", ""));

  $("#unlisted").hidden = !(database_count > names.length);
  $("#unlisted").textContent = `The list has ${names.length} of ${count(database_count ?? 0, "database")}. Choose “Another…” at its end to name one.`;
  keyFile = key_file;
  $("#login").hidden = !tls && !keyFile;
  if (keyFile) {
    $("#login b").textContent = "Key";
    $("#credential").placeholder = "from the data directory";
  }
  listTables();
}

function start() {
  document.title = "Query · dqlite";
  $("#run").addEventListener("click", runStatement);
  $("#plan").addEventListener("click", showPlan);
  $("#cancel").addEventListener("click", () => running?.abort());
  $("#download").addEventListener("click", download);
  $("#credential").addEventListener("input", changeTarget);
  $("#database").addEventListener("change", () => {
    if ($("#database").lastChild.selected) askForDatabase();
    changeTarget();
  });
  $("#sql").addEventListener("keydown", event => {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) $("#run").click();
  });
  listDatabases();
}
start();
