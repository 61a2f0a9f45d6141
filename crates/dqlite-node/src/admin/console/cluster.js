const PERIOD = 2000, KEPT = 150, MIN_SHOWN = 30, MAX_EVENTS = 50, MAX_LINE = 110, SVG = "http://www.w3.org/2000/svg";
// Older facts are not the present. A round takes less, even if it waits for its timeouts.
const MAX_AGE_MS = PERIOD + 2 * GET_TIMEOUT_MS + 1000;
const ZONE = new Intl.DateTimeFormat("en", { timeZoneName: "short" });
const samples = [], news = [];
let members = null, last = 0;
// The last status, and when it has arrived. There is a trouble while it is not the present.
let known = null, answered = Date.now(), trouble = null;

function bytes(count) {
  if (count == null) return "–";
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let unit = 0;
  while (count >= 1024 && unit < 4) { count /= 1024; unit++; }
  return `${count < 10 && unit ? count.toFixed(1) : Math.round(count)} ${units[unit]}`;
}
function span(seconds) {
  if (seconds == null) return "–";
  if (seconds < 60) return `${Math.floor(seconds)} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 172800) return `${Math.floor(seconds / 3600)} h ${Math.floor(seconds % 3600 / 60)} min`;
  return `${Math.floor(seconds / 86400)} days`;
}
const ms = value => value == null ? "–" : value < 10 ? value.toFixed(1) : Math.round(value).toLocaleString("en");

// The 99th percentile between two readings of the histograms, in milliseconds.
function p99(now, before) {
  const sum = (all, index) => ["exec", "query"].reduce((sum, kind) => sum + (all?.[kind]?.buckets[index]?.[1] ?? 0), 0);
  const total = all => ["exec", "query"].reduce((sum, kind) => sum + (all?.[kind]?.count ?? 0), 0);
  const count = total(now) - total(before);
  if (!now || !before || count <= 0) return null;
  const bounds = now.exec.buckets.map(bucket => bucket[0]);
  let low = 0, below = 0;
  for (const [index, bound] of bounds.entries()) {
    const found = sum(now, index) - sum(before, index);
    if (found >= .99 * count) return 1000 * (low + (bound - low) * (.99 * count - below) / Math.max(found - below, 1));
    [low, below] = [bound, found];
  }
  return 1000 * low;
}

function sample(status) {
  const before = samples.at(-1), past = samples.at(-5) ?? samples[0];
  const requests = status.totals?.requests, seconds = before && (status.now_ms - before.at) / 1000;
  const count = before && requests >= before.requests ? (requests - before.requests) / seconds : null;
  samples.push({
    at: status.now_ms, requests, statements: status.statements, rate: count,
    p99: p99(status.statements, past?.statements), clients: status.connections?.clients, rss: status.process?.rss,
  });
  if (samples.length > KEPT) samples.shift();
}

function chart(field) {
  const svg = document.createElementNS(SVG, "svg");
  const width = Math.max(samples.length, MIN_SHOWN);
  svg.setAttribute("viewBox", `1 0 ${width - 1} 44`);
  svg.setAttribute("preserveAspectRatio", "none");
  svg.setAttribute("aria-hidden", "true");
  const values = samples.map(one => one[field]);
  const max = Math.max(...values.map(value => value ?? 0), 1e-9) * 1.15;
  const points = values.map((value, index) => [width - values.length + index + 1, 42 - 38 * (value ?? 0) / max]);
  if (points.length > 1) {
    const line = points.map(point => point.map(value => value.toFixed(1)).join(" ")).join("L");
    for (const [name, path] of [["area", `M${points[0][0]} 44L${line}L${width} 44Z`], ["stroke", `M${line}`]]) {
      const drawn = document.createElementNS(SVG, "path");
      drawn.setAttribute("class", name);
      drawn.setAttribute("d", path);
      svg.append(drawn);
    }
  }
  return svg;
}

function showRates(now) {
  const tile = (title, value, unit, field) => {
    const number = el("b", "", value, el("small", "", unit));
    return el("section", "rate", el("h2", "", title, el("small", "", "on this node")), number, chart(field));
  };
  const [size, unit] = bytes(now.rss).split(" ");
  update($("#rates"),
    tile("Requests", now.rate == null ? "–" : ms(now.rate), "per second", "rate"),
    tile("99 % of statements", ms(now.p99), "ms", "p99"),
    tile("Clients", now.clients ?? "–", "connected", "clients"),
    tile("Memory", size, unit ?? "", "rss"));
}

function showBanner(kind, title, text) {
  const sign = el("div", `sign ${kind}`, { good: "✓", warn: "!", bad: "✕" }[kind]);
  update($("#verdict"), sign, el("div", "", el("strong", "", title), el("span", "", ...withCommands(text))));
  document.title = `${title} · ${plain(known?.node.address ?? location.host)}`;
}

function showVerdict({ diagnosis: { verdict, summary } }) {
  const bad = ["cannot commit", "no leader", "no quorum", "two clusters", "detached", "removed"];
  const kind = verdict === "healthy" ? "good" : bad.includes(verdict) ? "bad" : "warn";
  showBanner(kind, verdict[0].toUpperCase() + verdict.slice(1), summary);
}

function showTrouble(found, kind) {
  trouble = found;
  document.body.className = "stale";
  const since = known ? ` The values below are from ${new Date(answered).toLocaleString("sv")}.` : "";
  showBanner(kind, found.title, found.message + since);
  if (!known) return;

  showRates({});
  showMembers(known);
  showNode(known);
}

function adviceOnSilence() {
  const others = known?.members.filter(one => one.id !== known.node.id) ?? [];
  const ask = others.length ? ` For the state of the cluster, run \`dqlite cluster status ${others.map(one => one.address).join(",")}\`.` : "";
  return `Check that the node runs, and that this machine reaches it.${ask}`;
}

const terms = rows => rows.map(([name, value, kind]) => el("div", "", el("dt", "", name), el("dd", kind, value ?? "unknown")));

function statistics({ role, position, lag, disk, memory, read_share: share, read_wait_ms: wait }) {
  const entries = role === "spare" ? "gets no entries" : lag?.toLocaleString("en");
  const space = [disk?.state, disk?.free_bytes != null && `${bytes(disk.free_bytes)} free`].filter(Boolean).join(", ");
  return el("dl", "", ...terms([
    ["Position", position?.toLocaleString("en")], ["Lag", entries, lag > 0 && "warn"],
    ["Disk", space || null, disk?.state && disk.state !== "ok" && "bad"],
    ["Memory", memory && `${bytes(memory.rss)}${memory.limit ? ` of ${bytes(memory.limit)}` : ""}`],
    ["Reads", share == null ? null : `${Math.round(100 * share)} %`],
    ...wait == null ? [] : [["Wait for the leader", `${ms(wait)} ms`]],
  ]));
}

function showMembers({ members, leader, node }) {
  // Only this node has told the page of the others.
  if (trouble) members = members.map(({ id, address, role }) => ({ id, address, role }));

  const order = member => member.id === leader?.id ? 0 : { voter: 1, "stand-by": 2 }[member.role] ?? 3;
  const box = member => {
    const leads = member.id === leader?.id;
    const silent = member.latency_ms === null;
    const [state, kind] = silent ? ["✕ no answer", "bad"] : member.latency_ms == null ? ["○ unknown", "soft"] : ["● online", member.problem ? "warn" : "good"];
    const facts = [
      silent ? `last answer ${span(member.last_contact_s)} ago` : member.latency_ms != null && `answers in ${ms(member.latency_ms)} ms`,
      member.failure_domain > 0 && `domain ${member.failure_domain}`, member.weight > 0 && `weight ${member.weight}`,
    ];
    return el("div", `member${leads && !trouble ? " leader" : ""}${silent ? " off" : ""}`,
      el("p", "", el("span", "badge", leads ? trouble ? "was leader" : "★ leader" : member.role), el("span", kind, state)),
      el("p", "name", member.address),
      el("p", "soft", facts.filter(Boolean).join(" · "), member.id === node.id ? el("span", "", "this node") : ""),
      statistics(member), member.problem ? el("p", "problem warn", el("span", "", ...withCommands(`It ${member.problem}`))) : "");
  };
  update($("#members"), ...[...members].sort((a, b) => order(a) - order(b) || (a.address < b.address ? -1 : 1)).map(box));
}

function showNode({ node, engine, disk, process, tls, exposed, connections, now_ms, archived_s, archive_error }) {
  const day = seconds => new Date(seconds * 1000).toISOString().slice(0, 10);
  const encryption = () => {
    if (!tls) return exposed ? "none, and others reach this node" : "none, this machine only";
    return tls.from_secret ? "TLS, with the cluster's secret" : `TLS, certificate until ${day(tls.not_after)}`;
  };
  const rows = [
    ["State", trouble ? null : node.state], ["Role", node.role ?? "none"], ["Running for", span(node.uptime_s)],
    ["Version", `${node.version} (build ${node.build}), libdqlite ${engine?.version ?? "–"}`],
    ["Data", disk && `${bytes(disk.data_dir_bytes)}, ${bytes(disk.free_bytes)} free`],
    ["Connections", connections && `${connections.clients} now, ${connections.accepted ?? 0} in all`],
    ["Open files", `${process.fds} of ${process.fd_limit}`], ["Leader changes", node.leader_changes],
    ["Encryption", encryption()],
  ];
  if (archived_s) rows.push(["Archive", `complete until ${span(Math.max(0, now_ms / 1000 - archived_s))} ago`]);
  if (archive_error) rows.push(["Archive error", archive_error]);
  update($("#node dl"), ...terms(rows));
}

// Updates a list, unless the reader selects a text in it, has unfolded one, or has the focus on one.
// Its rows change places, so the selection or the focus would move to another row.
function fill(box, ...content) {
  const selection = getSelection();
  const isSelected = !selection.isCollapsed && selection.containsNode(box, true);
  const isInUse = isSelected || Boolean(box.querySelector("details[open], :focus-visible"));
  box.closest("section").classList.toggle("held", isInUse);
  if (!isInUse) update(box, ...content);
  return !isInUse;
}

function showDatabases({ databases, found, total }) {
  const rows = databases.map(({ name, size_bytes }) => el("tr", "", el("td", "", name), el("td", "", bytes(size_bytes))));
  const table = el("table", "", el("tr", "", el("th", "", "Name"), el("th", "", "Size")), ...rows);
  fill($("#databases"), rows.length ? table : note(total ? "No name contains that text." : "This node has no database yet."));

  update($("#unlisted"), `${rows.length} of ${count(found, "database")}; search for the others.`);
  $("#unlisted").hidden = found === rows.length;
  $("#search").hidden = total < 2 && !$("#search").value;
}

// A failure shows in the banner with the next refresh.
async function searchDatabases() {
  const text = $("#search").value;
  const found = await findDatabases(text).catch(() => null);
  if (found && text === $("#search").value) showDatabases(found);
}

// Fills a section. A column is its title, its width in pixels or 0, its cell, and perhaps its class.
function showList(id, columns, items, notes = [], empty = null) {
  const head = el("tr", "", ...columns.map(([title, width, , kind]) => {
    const cell = el("th", kind, title);
    if (width) cell.style.width = `${width}px`;
    return cell;
  }));
  const row = item => el("tr", "", ...columns.map(([title, , content, kind]) => {
    const cell = el("td", kind, ...[content(item)].flat());
    // A narrow window shows the title in each cell.
    cell.dataset.title = title;
    return cell;
  }));

  const section = $(id);
  if (!fill(section.querySelector("div"), items.length ? el("table", "", head, ...items.map(row)) : note(empty))) return;
  update(section.querySelector("aside"), ...notes.filter(Boolean));
  section.hidden = !items.length && !empty;
}
const note = (text, kind = "") => el("p", `none ${kind}`, text);
const below = (text, kind = "soft") => el("small", kind, text ?? "");
const number = (value, kind = "") => el("span", value ? kind : "soft", (value ?? 0).toLocaleString("en"));
const duration = seconds => seconds < 1 ? `${ms(seconds * 1000)} ms` : seconds < 60 ? `${seconds.toFixed(1)} s` : span(seconds);
const more = (list, command) => list.has_more && note(`There are more; see dqlite ${command}.`);

// A text of several lines, or a long one, opens on a click.
function folded(text, summary) {
  if (text == null || (text === summary && text.length <= MAX_LINE)) return el("code", "", text);
  const lines = text.split("\n").flatMap(line => [line, document.createElement("br")]);
  const short = summary.length > MAX_LINE ? `${cut(summary, MAX_LINE)}…` : summary;
  return el("details", "", el("summary", "", el("code", "", short)), el("pre", "", ...lines));
}
const statement = text => folded(text, text?.replace(/\s+/g, " "));
function errorText(text) {
  const lines = text?.trim().split("\n");
  return folded(text, text?.includes("\nTraceback") ? lines.at(-1) : lines?.[0]);
}

// A time in the zone of the browser, and how far it is from the node's clock.
function moment(text, now) {
  if (!text) return [el("span", "soft", null)];
  const time = new Date(text), seconds = (time - now) / 1000;
  const local = new Date(time - time.getTimezoneOffset() * 60000).toJSON()?.slice(0, 19).replace("T", " ");
  const zone = local && ZONE.formatToParts(time).find(part => part.type === "timeZoneName").value;
  return [el("time", "", local, " ", el("span", "soft", zone)), below(seconds > 0 ? `in ${span(seconds)}` : `${span(-seconds)} ago`)];
}

function showSessions({ sessions, session_count, statements, application_statements, left_out }) {
  const missing = () => left_out.map(one => note(`${one.address} is left out: ${one.reason}`, "warn"));
  const awaited = new Set(sessions.map(one => one.waits_for));
  const lock = one => {
    if (one.holds_lock) return "holds the write lock";
    if (one.waits_for != null) return `waits for ${one.waits_for || "the write lock"}`;
    return awaited.has(one.id) ? "holds rows" : "";
  };
  const progress = ({ written_bytes, replicated_bytes }) => {
    if (!(written_bytes >= 1 << 20)) return "";
    return replicated_bytes == null ? `${bytes(written_bytes)} written` : `committing, ${Math.floor(100 * replicated_bytes / written_bytes)}% of ${bytes(written_bytes)}`;
  };
  const rest = session_count > sessions.length && note(`There are ${session_count - sessions.length} more; see dqlite sessions.`);
  showList("#sessions", [
    ["Session", 180, one => [one.id, below(`on ${one.node}`)]],
    ["Client", 170, one => [one.application ?? el("span", "soft", "no name"), below(one.peer)]],
    ["Credential", 230, one => one.credential ?? el("span", "soft", null)],
    ["Statement", 0, one => [statement(one.statement), below(one.database)]],
    ["State", 200, one => [el("span", one.state === "idle" ? "soft" : "", `${one.state} for ${span(one.state_age_s)}`), below(lock(one), "warn"), below(progress(one))]],
  ], sessions, [rest, ...missing()], left_out.length ? "The members that answer have no session." : "No client has opened a database.");

  showList("#statements", [
    ["Statement", 0, one => [statement(one.statement), below(one.database)]],
    ["Calls", 100, one => number(one.calls), "number"],
    ["Errors", 80, one => number(one.errors, "warn"), "number"],
    ["Conflicts", 90, one => number(one.conflicts, "warn"), "number"],
    ["Rows", 110, one => number(one.rows), "number"],
    ["Mean", 90, one => duration(one.time_s / Math.max(one.calls, 1)), "number"],
    ["Lock wait", 100, one => duration(one.lock_wait_s), "number"],
    ["Time", 110, one => duration(one.time_s), "number"],
  ], $("#statements input").checked ? statements : application_statements, missing(), statements.length ? "Only dqlite's own statements have run." : null);
}

function showJobs({ queues, node, now_ms }, { paused, schedules, failed_jobs, leases, has_error_texts, left_out, read_at_ms }) {
  const age = (now_ms - read_at_ms) / 1000;
  const doubts = [
    node.role === "spare" && "A spare gets no entries. Open the console of a voter for jobs and leases.",
    node.state === "no-leader" && "This node has no leader, so its jobs and leases may be out of date.",
    age > 30 && `The schedules, failed jobs and leases were read ${span(age)} ago.`,
    left_out.length > 0 && `The jobs and leases of these databases could not be read: ${left_out.join(", ")}`,
  ].filter(Boolean);
  update($("#unread"), doubts.join(" "));
  $("#unread").hidden = !doubts.length;

  const isSame = one => other => one.database === other.database && one.queue === other.queue;
  const badge = one => paused.rows.some(isSame(one)) ? el("span", "badge warn", "paused") : "";
  const queue = one => [el("span", "soft", `${one.database} / `), one.queue, badge(one)];
  const counted = queues ?? [], withoutJobs = paused.rows.filter(one => !counted.some(isSame(one)));
  showList("#queues", [
    ["Queue", 0, queue],
    ["Due", 100, one => number(one.due), "number"],
    ["Delayed", 100, one => number(one.delayed), "number"],
    ["Running", 100, one => number(one.running), "number"],
    ["Retrying", 100, one => number(one.retrying, "warn"), "number"],
    ["Dead", 100, one => number(one.dead, "bad"), "number"],
    ["Oldest due", 120, one => one.due ? span(one.oldest_due_s) : el("span", "soft", null), "number"],
  ], [...counted, ...withoutJobs], [more(paused, "jobs")]);

  const isOverdue = one => one.next_run && now_ms - new Date(one.next_run) > 60000;
  const result = state => state === "dead" ? el("span", "bad", "failed") : el("span", state ? "" : "soft", state);
  showList("#schedules", [
    ["Schedule", 0, one => [one.name, el("small", "", ...queue(one)), below(one.error, "warn")]],
    ["Times", 220, one => one.cron ? [el("code", "", one.cron), below(one.zone)] : `every ${one.every_s?.toLocaleString("en")} s`],
    ["Last run", 230, one => moment(one.last_run, now_ms)],
    ["Its job", 100, one => result(one.last_state)],
    ["Next run", 240, one => [...moment(one.next_run, now_ms), below(isOverdue(one) ? "overdue" : "", "warn")]],
  ], schedules.rows, [more(schedules, "jobs schedules")]);

  showList("#failed", [
    ["Job", 280, one => [one.id, el("small", "", ...queue(one))]],
    ["Error", 0, one => errorText(one.error)],
    ["State", 140, one => [one.state === "dead" ? el("span", "bad", "dead letter") : el("span", "warn", "retrying"), below(`${one.attempt} attempt${one.attempt === 1 ? "" : "s"}`)]],
    ["Last attempt", 240, one => moment(one.last_attempt, now_ms)],
  ], failed_jobs, [!has_error_texts && note("Errors can quote data, so only their classes are shown here; see dqlite jobs show.")]);

  const renewal = one => one.silent_s == null ? null : [`${span(Math.max(one.silent_s, 0))} ago`, below(one.silent_s > one.ttl_s ? "overdue" : "", "warn")];
  showList("#leases", [
    ["Lease", 0, one => [el("span", "soft", `${one.database} / `), one.name]],
    ["Holder", 260, one => one.process],
    ["Token", 100, one => number(one.token), "number"],
    ["Time to live", 120, one => `${one.ttl_s} s`, "number"],
    ["Renewed", 120, renewal, "number"],
  ], leases.rows, [more(leases, "leases")]);
}

// The node gathers these facts on demand, so the first answer may lack them.
function showActivity(status, { members: latest, databases }) {
  members = latest;
  if (members) showSessions(members);
  else showList("#sessions", [], [], [], "Asking the members…");
  if (databases) showJobs(status, databases);
}

function showLogin({ key_file, shows_activity, shows_data }) {
  $("#login").hidden = !key_file || shows_data;
  update($("#login span"), key() ? "That key is wrong. " : "", `Enter the key from ${key_file} to see ${shows_activity ? "the errors of jobs" : "sessions, statements, jobs and leases"}.`);
  if (!shows_activity) for (const list of document.querySelectorAll(".list, #unread")) list.hidden = true;
}

const TEXTS = {
  state: e => [`${e.to}${e.why ? `: ${e.why}` : ""}`, { ready: "good", "no-leader": "bad", detached: "bad", removed: "bad" }[e.to]],
  leader: e => e.address ? [`${e.address} leads`, "good"] : ["there is no leader", "bad"],
  members: e => [`members: ${e.list.map(one => one.address).join(", ")}`],
  role: e => [`this node is now ${e.role}`],
  roles_adjusted: e => [e.changes.map(one => one.why).join("; ") || "a role could not be changed", e.failed.length ? "warn" : ""],
  warn: e => [e.text, "warn"],
  watchdog: e => [`restart: ${e.evidence}`, "bad"],
  identity: e => [e.bootstrapped ? "created a cluster" : `has the id ${e.id}`],
  serving: e => [`accepts connections at ${e.bind}`],
  engine: e => [`libdqlite ${e.version} loaded`],
};
function showEvents({ events, last: number }) {
  if (number < last) { news.length = 0; last = 0; return; }
  last = number;
  // Changes of roles have an event of their own, and so has the state `ready`.
  const names = event => event?.list?.map(one => one.address).sort().join(", ");
  for (const event of events) {
    if (event.event.type === "ready") continue;
    const known = news.findLast(one => one.event.type === "members");
    if (event.event.type !== "members" || names(known?.event) !== names(event.event)) news.push(event);
  }
  news.splice(0, news.length - MAX_EVENTS);
  fill($("#news ol"), ...news.toReversed().map(({ at_ms, event }) => {
    const [text, kind] = TEXTS[event.type]?.(event) ?? [event.type];
    return el("li", "", el("time", "", new Date(at_ms).toTimeString().slice(0, 8)), el("i", kind ?? ""), el("span", "", ...withCommands(text)));
  }));
}

// The key stays in its field. It enters no URL and no storage.
const key = () => encodeURI($("#credential").value.trim());

// A hidden tab goes on asking for the status, because its title shows the verdict.
async function ask() {
  const given = key();
  const [status, events] = await Promise.all([get("status", given), get(`events?after=${last}`)]);
  const activity = !document.hidden && status.console.shows_activity && await get("activity", given);
  return { status, events, activity, isKeyCurrent: given === key() };
}

function show({ status, events, activity, isKeyCurrent }) {
  const hasRestarted = known && known.node.started_s !== status.node.started_s;
  // The charts have one point for each period, and cannot show a gap.
  if (hasRestarted || Date.now() - answered > MAX_AGE_MS) samples.length = 0;
  [known, answered, trouble] = [status, Date.now(), null];
  document.body.className = "";

  if (hasRestarted) news.length = last = 0;
  else showEvents(events);
  sample(status);
  showVerdict(status); showRates(samples.at(-1)); showMembers(status); showNode(status);
  if (isKeyCurrent) showLogin(status.console);
  if (activity) showActivity(status, activity);
  if ($("#raw details").open) fill($("#raw pre"), new Text(JSON.stringify(status, null, 2)));
  update($("#own"), status.node.address);
}

async function refresh() {
  try {
    show(await ask());
    if (!document.hidden) searchDatabases();
  } catch (error) {
    if (!(error instanceof Trouble)) throw error;
    if (!error.isRefusal) error.message += ` ${adviceOnSilence()}`;
    showTrouble(error, "bad");
  } finally {
    setTimeout(refresh, PERIOD);
    showAge();
  }
}

// No request fails while the machine sleeps, or while the browser stops the timers of a tab.
function showAge() {
  const age = Date.now() - answered;
  if (!trouble && age > MAX_AGE_MS && !document.hidden) showTrouble(new Trouble("Out of date", "The page is asking the node again."), "warn");
  if (known || trouble) update($("#fresh"), trouble ? `no answer for ${span(age / 1000)}` : "live");
}

// Behind a proxy, `/db` must become `/db/`, or the relative paths would lose their prefix.
if (!location.pathname.endsWith("/")) history.replaceState(null, "", `${location.pathname}/`);

for (const list of document.querySelectorAll(".list")) {
  list.querySelector("div").ariaLabel = list.firstChild.textContent;
  list.append(el("aside", ""));
}
$("#statements input").addEventListener("change", () => members && showSessions(members));
$("#search").addEventListener("input", searchDatabases);
document.addEventListener("visibilitychange", showAge);
setInterval(showAge, 500);
refresh();
