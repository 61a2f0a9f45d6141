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
