"use strict";
// Names and texts come from other people: they enter the page through textContent only.
const $ = selector => document.querySelector(selector);
$("link").href = `data:image/svg+xml,${encodeURIComponent(new XMLSerializer().serializeToString($("header svg")))}`;

function el(tag, name, ...content) {
  const made = document.createElement(tag);
  if (name) made.className = name;
  made.append(...content.map(one => one instanceof Node ? one : plain(one)));
  return made;
}
const plain = text => String(text ?? "–").replace(/[\u0000-\u001f\u007f-\u009f\u202a-\u202e\u2066-\u2069]/g, "·");
const count = (number, noun) => `${number.toLocaleString("en")} ${noun}${number === 1 ? "" : "s"}`;

// The beginning of a text. It does not end inside an emoji, or between a letter and its accent.
const GRAPHEMES = new Intl.Segmenter();
function cut(text, length) {
  if (text.length <= length) return text;
  return text.slice(0, GRAPHEMES.segment(text.slice(0, length + 2)).containing(length).index);
}

// Like replaceChildren, but what has not changed stays in the page, with its selection and focus.
function update(parent, ...content) {
  const attributes = node => Array.from(node.attributes ?? [], one => `${one.name}=${one.value}`).join();
  const wanted = content.map(one => one instanceof Node ? one : new Text(plain(one)));

  for (const [index, node] of wanted.entries()) {
    const present = parent.childNodes[index];
    if (!present) parent.append(node);
    else if (present.nodeName !== node.nodeName || attributes(present) !== attributes(node)) present.replaceWith(node);
    else if (node instanceof Element) update(present, ...node.childNodes);
    else if (present.data !== node.data) present.data = node.data;
  }
  while (parent.childNodes.length > wanted.length) parent.lastChild.remove();
}

// A message of the node has its commands in backticks.
const withCommands = text => text.split(/`(dqlite [^`]*)`/).map((part, index) => index % 2 ? el("code", "", part) : part);

const GET_TIMEOUT_MS = 5000;

// The path is relative, because a proxy may add a prefix. The base lacks the user and the password
// of the page's URL, which fetch refuses.
function request(path, credential, { headers, ...options }) {
  const own = { "Dqlite-Credential": credential, "X-Requested-With": "console" };
  return fetch(new URL(path, location.origin + location.pathname), { headers: { ...own, ...headers }, redirect: "error", ...options });
}

// Why the page has no facts. The message is a sentence for the user.
class Trouble extends Error {
  constructor(title, message, isRefusal = false) {
    super(message);
    Object.assign(this, { title, isRefusal });
  }
}
const silence = message => new Trouble("This node does not answer", message);
const troubleOfError = error => error instanceof Trouble ? error : silence(error.name === "TimeoutError" ? "The request has timed out." : "The connection has failed.");

async function troubleOfResponse(response) {
  if (response.status === 401) return new Trouble("This node refuses the token", "Reload the page, and enter the present admin_token.", true);

  // The node gives its reasons as plain text. The error page of a proxy is of no use here.
  const isText = response.headers.get("Content-Type")?.startsWith("text/plain");
  const reason = `Status ${response.status}${isText ? `: ${cut((await response.text()).trim(), 500)}` : ""}.`;
  return [403, 404, 405, 413, 421].includes(response.status) ? new Trouble("This node refuses the request", reason, true) : silence(reason);
}

// Reads a JSON page of the node, or throws a Trouble.
async function get(path, credential = "") {
  try {
    const response = await request(path, credential, { signal: AbortSignal.timeout(GET_TIMEOUT_MS) });
    if (!response.ok) throw await troubleOfResponse(response);
    return await response.json();
  } catch (error) {
    throw troubleOfError(error);
  }
}
const findDatabases = text => get(`databases?search=${encodeURIComponent(text.toWellFormed())}`);
