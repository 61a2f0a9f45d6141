// Shows the values of a result, and writes them as CSV.
const MAX_CELL_LENGTH = 200;

function textOf({ type, value, base64 }, maxBytes = Infinity) {
  if (type === "blob") {
    const bytes = atob(base64).slice(0, maxBytes);
    return `X'${Array.from(bytes, one => one.charCodeAt(0).toString(16).padStart(2, "0")).join("").toUpperCase()}'`;
  }
  // JSON has no infinity, and does not tell its sign.
  if (type === "float") return value === null ? "±Inf" : String(value).replace(/^-?\d+$/, "$&.0");
  return type === "null" ? "NULL" : value;
}

// The style puts a text in quotes, so that a copy of the cell does not contain them.
function cell(value) {
  const text = textOf(value, MAX_CELL_LENGTH), start = cut(text, MAX_CELL_LENGTH);
  const visible = plain(start.replace(/\r?\n/g, "↵").replaceAll("\t", "⇥"));
  const made = el("td", value.type, el("span", "", visible));
  made.title = value.type === "float" ? "real" : value.type;
  if (visible === text) return made;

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
  const head = el("tr", "", ...columns.map(name => el("th", "", cut(name, MAX_CELL_LENGTH))));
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
