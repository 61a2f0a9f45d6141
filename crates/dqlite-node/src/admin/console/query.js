// The page Query.
const MAX_CELLS = 20000, FIRST_ROWS = 100, MAX_MATCHES = 20, PAUSE_MS = 2000;
const HOLDER_TRIES = 8, HOLDER_PAUSE_MS = 500;
const UNKNOWN_OUTCOME = "Outcome unknown: the write may or may not have committed. Look at the data before you repeat it.";

const TABLES = `SELECT name, type FROM sqlite_schema AS _dqlite_console
  WHERE type IN ('table', 'view') AND name NOT GLOB 'sqlite_*' ORDER BY name GLOB '_dqlite_*', name`;
const COLUMNS = `SELECT name AS "Name", type AS "Type", iif("notnull", 'yes', '') AS "Not null",
  coalesce(dflt_value, '') AS "Default", iif(pk, 'yes', '') AS "Primary key"
  FROM pragma_table_xinfo(?) AS _dqlite_console WHERE hidden != 1`;
const INDEXES = `SELECT _dqlite_console.name AS "Name",
  (SELECT group_concat(coalesce(part.name, '(expression)'), ', ') FROM pragma_index_info(_dqlite_console.name) AS part) AS "Columns",
  iif("unique", 'yes', '') AS "Unique", iif(partial, 'yes', '') AS "Partial"
  FROM pragma_index_list(?) AS _dqlite_console ORDER BY 1`;

// The chosen database. Only the user changes it; the list follows it, and never the other way round.
let database = "";
// What the user has started last. A new action cancels the one before it.
let running = null, listing = null;
// The result that the download contains.
let shown = null;
// The last statement of the editor if it may have written: its database, its text, and `isAnswered`.
let written = null;
// The query that a click on a table has put into the editor.
let suggested = "";
// What the page must know of the status, and the node's first databases. Null until it has answered.
let access = null, listed = null;

// The credential stays in its field. It enters no URL and no storage.
const currentTarget = () => ({ database, credential: $("#credential").value.trim() });
const quoted = name => `"${name.replaceAll('"', '""')}"`;
const sleep = milliseconds => new Promise(resolve => setTimeout(resolve, milliseconds));

function explain(error) {
  if (error instanceof NodeError) return error.message;
  const { title, message } = troubleOfError(error);
  return `${title}. ${message}`;
}

// ---- The draft

// The text and its database are kept together, until the tab is closed. A proxy may serve several
// clusters under one origin, so the path is the key. The switch "Read-only" is never kept.
function saveDraft() {
  try {
    // An older draft must not survive one that does not fit.
    sessionStorage.removeItem(location.pathname);
    sessionStorage.setItem(location.pathname, JSON.stringify({ database, sql: $("#sql").value, written }));
  } catch (error) {
    console.debug("the draft is not kept", error);
  }
}

function loadDraft() {
  try {
    const draft = JSON.parse(sessionStorage.getItem(location.pathname));
    if (draft) ({ database, written, sql: $("#sql").value } = draft);
  } catch (error) {
    console.debug("the draft cannot be read", error);
  }
}

// ---- Results

function showOutcome(text, kind = "", content = null) {
  $("#result").hidden = false;
  $("#outcome").className = kind;
  $("#outcome").replaceChildren(el("span", "", ...withCommands(text.trim())));
  $("#rows").replaceChildren(...content ? [content] : []);
  $("#download").hidden = true;
  shown = null;
}

function showResult(result, started, mayWrite = false) {
  const took = `${Math.round(performance.now() - started).toLocaleString("en")} ms`;
  const done = `Done, ${count(result.changes, "row")} changed in ${database}, in ${took}`;
  if (!result.columns.length) return showOutcome(done);

  const rows = result.rows.slice(0, Math.floor(MAX_CELLS / result.columns.length));
  const notes = [
    mayWrite && result.changes > 0 && done,
    result.isCut ? `Only the first ${count(result.rows.length, "row")}: the console reads up to ${count(MAX_ROWS, "row")} and 8 MiB` : `${count(result.rows.length, "row")} in ${took}`,
    rows.length < result.rows.length && `The page shows ${rows.length} of them`,
  ];
  showOutcome(notes.filter(Boolean).join(". "), result.isCut ? "warn" : "", table({ ...result, rows }));
  $("#download").hidden = false;
  $("#download").textContent = result.isCut ? "Download these rows as CSV" : "Download CSV";
  shown = result;
}

// The node gathers the sessions on demand, so its first answers lack them.
async function describeHolder(target, signal) {
  for (let tries = 0; tries < HOLDER_TRIES && !signal.aborted; tries++) {
    const activity = await get("activity", target.credential).catch(() => null);
    if (!activity) break;

    const holder = activity.members?.sessions.find(one => one.holds_lock && one.database === target.database);
    if (holder) return `Session ${holder.id} (${holder.application ?? "no name"} at ${holder.peer}, ${holder.state}) holds the write lock; \`dqlite kill ${holder.node} ${holder.id}\` ends it.`;
    await sleep(HOLDER_PAUSE_MS);
  }
  return "The page Cluster shows the holder of the write lock under Sessions.";
}

function download() {
  const link = el("a", "");
  link.href = URL.createObjectURL(new Blob([csv(shown)], { type: "text/csv" }));
  link.download = shown.isCut ? "first-rows.csv" : "result.csv";
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), 60000);
}

// ---- Actions

function setBusy(isBusy, mayWrite = false) {
  // Another action would cancel a write, and hide that its outcome is unknown.
  $("#source").inert = $("#tables").inert = isBusy && mayWrite;
  $("#run").disabled = $("#plan").disabled = isBusy;
  $("#cancel").disabled = !isBusy;
  $("#repeat").hidden = true;
}

// Runs what the user has asked for, and shows its failure.
async function act(title, work, mayWrite = false) {
  running?.abort();
  const own = running = new AbortController(), target = currentTarget();
  leaveTable();
  setBusy(true, mayWrite);
  update($("#result h2"), database ? `${title} ${database}` : "Result");
  showOutcome("Running…");

  try {
    await requireDatabase(target, own.signal);
    await work(target, own.signal);
  } catch (error) {
    if (running !== own) return;
    const isCancelled = own.signal.aborted && !(error instanceof NodeError);
    const reason = isCancelled ? "Cancelled." : explain(error);
    if (error.isUnknown) showOutcome(`${UNKNOWN_OUTCOME} ${reason}`, "warn");
    else showOutcome(mayWrite && !(error instanceof NodeError) ? `${reason} Nothing was changed.` : reason, isCancelled ? "warn" : "bad");
  } finally {
    if (running === own) {
      running = null;
      setBusy(false);
      $("#result").scrollIntoView({ block: "nearest" });
    }
  }
}

async function query(target, sql, isReadOnly, signal) {
  const started = performance.now();
  try {
    showResult(await run(target, sql, { isReadOnly, timeout: STATEMENT_TIMEOUT_MS, signal }), started);
  } catch (error) {
    if (error.code === "SQLITE_READONLY" && isReadOnly) throw new NodeError("This statement writes, and the page is read-only. Switch off “Read-only” to run it.");
    throw error;
  }
}

async function write(target, sql, signal) {
  signal.throwIfAborted();

  // A reload during the write finds it in the draft.
  const started = performance.now(), own = written = { database: target.database, sql, isAnswered: false };
  saveDraft();

  try {
    showResult(await run(target, sql, { isReadOnly: false, mayWrite: true, timeout: STATEMENT_TIMEOUT_MS, signal }), started, true);
    own.isAnswered = true;
  } catch (error) {
    error.isUnknown = !(error instanceof NodeError);
    own.isAnswered = !error.isUnknown;
    // `OR FAIL` keeps the rows before the one that violates a constraint.
    if (own.isAnswered && error.code !== "SQLITE_CONSTRAINT") written = null;
    if (error.code === "SQLITE_BUSY") error.message += `. ${await describeHolder(target, signal)}`;
    throw error;
  } finally {
    saveDraft();
    listTables();
  }
}

function runStatement(isConfirmed) {
  const sql = $("#sql").value, isReadOnly = $("#readonly").checked;
  if (running) return;

  // The second click of a double click comes after the first write has ended. No pause tells it
  // from a wish to write again, so that takes another button.
  const isRepeat = written?.database === database && written.sql.trim() === sql.trim();
  if (isRepeat && !isReadOnly && !isConfirmed) {
    $("#repeat").hidden = false;
    return;
  }
  if (!isRepeat) written = null;

  return act("Result in", async (target, signal) => {
    const mayWrite = !isReadOnly && !(await describe(target, sql, signal)).result?.is_readonly;
    await (mayWrite ? write(target, sql, signal) : query(target, sql, isReadOnly, signal));
  }, !isReadOnly);
}

function showPlan() {
  const sql = `EXPLAIN QUERY PLAN ${$("#sql").value}`;
  return act("Plan in", async (target, signal) => {
    const { result, error } = await describe(target, sql, signal);
    if (error) throw error;
    // SQLite plans for NULL as for a parameter whose value it does not know.
    const { rows } = await run(target, sql, { args: result.params.map(() => null), signal });

    const depths = new Map();
    const lines = rows.map(([id, parent, , detail]) => {
      depths.set(id.value, (depths.get(parent.value) ?? -1) + 1);
      return el("tr", "", el("td", "", "    ".repeat(depths.get(id.value)) + detail.value));
    });
    showOutcome(lines.length ? "Query plan" : "This statement has no query plan.", "", el("table", "", ...lines));
  });
}

// ---- Tables

function showTable(name, button) {
  // The user's own text stays.
  if (!$("#sql").value.trim() || $("#sql").value === suggested) $("#sql").value = suggested = `SELECT * FROM ${quoted(name)} LIMIT ${FIRST_ROWS}`;

  act(`First rows of ${name} in`, async (target, signal) => {
    const [columns, indexes] = await Promise.all([COLUMNS, INDEXES].map(sql => run(target, sql, { args: [name], signal })));
    update($("#structure h2"), `Columns of ${name}`);
    $("#columns").replaceChildren(table(columns, "The table no longer exists."));
    $("#indexes").replaceChildren(table(indexes, "It has no index."));
    $("#structure").hidden = false;
    await query(target, `SELECT * FROM ${quoted(name)} AS _dqlite_console LIMIT ${FIRST_ROWS}`, true, signal);
  });
  button.setAttribute("aria-current", "true");
}

function leaveTable() {
  $("#structure").hidden = true;
  $("#tables [aria-current]")?.removeAttribute("aria-current");
}

const sayOfTables = (text, kind = "") => update($("#tables"), el("p", `none ${kind}`, text));

async function listTables() {
  listing?.abort();
  const own = listing = new AbortController(), target = currentTarget();
  if (!database) return sayOfTables("This node has no database yet.");
  if (!$("#login").hidden && !target.credential) return sayOfTables(`Enter ${access.keyFile ? `the key from ${access.keyFile}` : "a credential"} to see the tables.`);

  try {
    const { rows, isCut } = await run(target, TABLES, { signal: own.signal });
    if (!rows.length) await requireDatabase(target, own.signal);
    if (listing !== own) return;
    if (!rows.length) return sayOfTables("This database has no table.");

    $("#tables").replaceChildren(...rows.map(([{ value: name }, { value: type }]) => {
      const button = el("button", "", name, type === "view" ? el("small", "", "view") : "");
      button.addEventListener("click", () => showTable(name, button));
      return button;
    }), isCut ? el("p", "none", "There are more.") : "");
  } catch (error) {
    if (listing !== own) return;
    const isPassing = !(error instanceof NodeError) || /^DQLITE_(UNAVAILABLE|SESSION|OUTCOME)/.test(error.code);
    sayOfTables(explain(error) + (isPassing ? " – Trying again…" : ""), "bad");
    if (isPassing) setTimeout(() => listing === own && listTables(), PAUSE_MS);
  }
}

// ---- Databases

// What was allowed for one database or credential must not carry over to the next.
function changeTarget() {
  running?.abort();
  running = shown = null;
  setBusy(false);
  $("#readonly").checked = $("#result").hidden = true;
  leaveTable();

  // The former tables must not stay while the node waits for a leader.
  sayOfTables("Asking the node…");
  listTables();
}

function choose(name) {
  database = name.toWellFormed();
  $("#search").value = "";
  $("#matches").replaceChildren();
  showDatabases();
  saveDraft();
  changeTarget();
}

function showDatabases() {
  const names = listed?.databases.map(one => one.name) ?? [];
  if (!names.includes(database) && (database || !names.length)) names.unshift(database);

  // A spare lists no database, so the user may also name one.
  const options = [...names.map(name => new Option(plain(name || "none"), name)), new Option("Another…", "")];
  update($("#database"), ...options);
  $("#database").value = database;

  $("#search").hidden = !(listed?.total > MAX_MATCHES);
  $("#search").placeholder = `Search ${count(listed?.total ?? 0, "database")}`;
  update($("#target"), ` is off: writes go to ${database}`);
}

async function searchDatabases() {
  const text = $("#search").value;
  const choice = ({ name }) => {
    const button = el("button", "", name);
    button.addEventListener("click", () => choose(name));
    return button;
  };

  let content;
  try {
    const { databases, found } = await findDatabases(text);
    const rest = found > MAX_MATCHES ? `and ${found - MAX_MATCHES} more` : found ? "" : "No name contains that text.";
    content = [...databases.slice(0, MAX_MATCHES).map(choice), el("small", "", rest)];
  } catch (error) {
    content = [el("small", "bad", explain(error))];
  }
  if (text === $("#search").value) $("#matches").replaceChildren(...text ? content : []);
}

function showLogin({ tls, console: { key_file } }) {
  access = { keyFile: key_file };
  $("#login").hidden = !tls && !key_file;
  if (key_file) {
    $("#login b").textContent = "Key";
    $("#credential").placeholder = "from the data directory";
  }
  listTables();
}

// Follows the list of databases, and so also notices a node that no longer answers.
async function watchNode() {
  try {
    const [status, found] = await Promise.all([access ? null : get("status"), findDatabases("")]);
    listed = found;
    if (status) showLogin(status);
    // The list must not change while the user moves through it.
    if (!database && found.total) choose(found.databases[0].name);
    else if (!$("#database").matches(":focus")) showDatabases();
    $("#trouble").hidden = true;
    document.title = "Query · dqlite";
  } catch (error) {
    if (!(error instanceof Trouble)) throw error;
    update($("#trouble"), explain(error), error.isRefusal ? "" : " Check that the node runs, or open the console of another member.");
    $("#trouble").hidden = false;
    document.title = `${error.title} · Query`;
  } finally {
    setTimeout(watchNode, PAUSE_MS);
  }
}

function start() {
  document.title = "Query · dqlite";
  $("#run").addEventListener("click", () => runStatement(false));
  $("#repeat button").addEventListener("click", () => runStatement(true));
  $("#plan").addEventListener("click", showPlan);
  $("#cancel").addEventListener("click", () => running?.abort());
  $("#download").addEventListener("click", download);
  $("#credential").addEventListener("input", changeTarget);
  $("#search").addEventListener("input", searchDatabases);
  $("#database").addEventListener("change", () => {
    const name = $("#database").lastChild.selected ? prompt("Name of the database") : $("#database").value;
    if (name) choose(name);
    else showDatabases();
  });
  $("#editor").addEventListener("input", () => {
    $("#repeat").hidden = true;
    saveDraft();
  });
  $("#sql").addEventListener("keydown", event => {
    if (event.key !== "Enter" || !(event.ctrlKey || event.metaKey)) return;
    event.preventDefault();
    if (!event.repeat) runStatement(false);
  });
  // Back may show this very page again, with all its state.
  addEventListener("pagehide", () => {
    $("#readonly").checked = $("#repeat").hidden = true;
    saveDraft();
  });

  loadDraft();
  showDatabases();
  if (written && !written.isAnswered) {
    update($("#result h2"), `Last write in ${written.database}`);
    showOutcome(UNKNOWN_OUTCOME, "warn");
  }
  watchNode();
}
start();
