// Shows the printed lines of a script, and its result or its error.

import { byId, create } from "./dom.js";

const output = byId("output");
const printed = byId("printed");
const ending = byId("ending");
let scrollRequest;

export function clearOutput() {
  printed.replaceChildren();
  ending.replaceChildren();
}

export function showLine(line) {
  printed.append(`${line}\n`);
  scrollToEnd();
}

export function showResult(json) {
  showEnding("result", "Returned", create("pre", {}, json === "null" ? "nil" : json));
}

export function showError({ kind, message, luaStack }) {
  const stack = luaStack ? [create("pre", { className: "stack" }, luaStack)] : [];
  showEnding("error", kind ? `Error: ${kind}` : "Error", create("pre", {}, message), ...stack);
}

function showEnding(className, title, ...content) {
  ending.replaceChildren(create("div", { className }, create("p", {}, title), ...content));
  scrollToEnd();
}

/** Scrolls to the last line, or to the start of a long result. Scrolls once per frame, because it forces a layout. */
function scrollToEnd() {
  cancelAnimationFrame(scrollRequest);
  scrollRequest = requestAnimationFrame(() => {
    output.scrollTop = ending.offsetTop - printed.offsetTop;
  });
}
