// The controls of the playground. They change only the address, and each new address starts a run.
// `sim/src/link.rs` describes its parameters.
// @ts-check

import { EXAMPLES } from "./examples.js";

const SLOTS_PER_SECOND = 10;
const NODES_MAX = 8;

/** @type {(id: string) => HTMLElement} */
const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
/** @type {(name: string) => HTMLInputElement} */
const field = (name) => /** @type {HTMLInputElement} */ (document.getElementsByName(name)[0]);
const parameters = () => new URLSearchParams(location.hash.slice(1));
const workerUrl = URL.createObjectURL(new Blob([WORKER_SOURCE], { type: "text/javascript" }));
/** @type {Worker | undefined} */
let worker;

/** Sets the choices of a list, and selects `value`. @param {string} name @param {string[]} values @param {string} value */
function offer(name, values, value) {
  const options = [...new Set([...values, value])].map((it) => new Option(it || "none", it, false, it === value));
  field(name).replaceChildren(...options);
}

/** @param {string[]} faults Lines of a schedule. */
function navigate(faults) {
  const settings = [...new FormData(/** @type {HTMLFormElement} */ (byId("settings")))].filter(([, value]) => value);
  const pairs = [...settings.map((pair) => pair.map(String)), ...faults.map((line) => ["fault", line])];
  location.hash = String(new URLSearchParams(pairs));
}

function addFault() {
  const faults = parameters().getAll("fault");
  let slot = Math.round(field("at").valueAsNumber * SLOTS_PER_SECOND);
  // One fault can begin in each slot.
  while (faults.some((line) => line.startsWith(`slot ${slot}:`))) slot++;

  const [kind, name, peerName] = ["kind", "node", "peer"].map((it) => field(it).value);
  const node = Number(name.slice(1));
  let links = 0n;
  for (let peer = 0; peer < Number(field("nodes").value || NODES_MAX); peer++) {
    const isCut = peer !== node && [`n${peer}`, "all others"].includes(peerName);
    if (isCut) links |= (1n << BigInt(node * NODES_MAX + peer)) | (1n << BigInt(peer * NODES_MAX + node));
  }
  const target = kind === "partition" ? `set=${links.toString(16)}` : `node=${name}`;
  navigate([...faults, `slot ${slot}: ${kind} ${target} for_ms=${Math.round(field("duration").valueAsNumber * 1000)}`]);
}

/** @param {string} line */
function faultItem(line) {
  const text = line
    .replace(/^slot (\d+):/, (_, slot) => `At ${slot / SLOTS_PER_SECOND} s,`)
    .replace(/partition set=\w+/, "cut links")
    .replace("node=", "")
    .replace(/for_ms=(\d+)/, (_, ms) => `for ${ms / 1000} s`);
  const onclick = () => navigate(parameters().getAll("fault").filter((other) => other !== line));
  const item = document.createElement("li");
  item.append(`${text} `, Object.assign(document.createElement("button"), { textContent: "Remove", onclick }));
  return item;
}

function showSettings() {
  const address = parameters();
  for (const name of ["seed", "nodes", "seconds"]) field(name).value = address.get(name) ?? "";
  field("random").checked = Boolean(address.get("random"));
  field("at").max = String(Number(field("seconds").value || 60) - 0.1);
  offer("scenario", [...field("scenario").children].map((it) => it.textContent), address.get("scenario") ?? "");
  offer("bug", Object.values(EXAMPLES).map((it) => new URLSearchParams(it).get("bug") ?? ""), address.get("bug") ?? "");
  const nodes = Array.from({ length: Math.min(Number(field("nodes").value) || 3, NODES_MAX) }, (_, node) => `n${node}`);
  offer("node", nodes, nodes.includes(field("node").value) ? field("node").value : "n0");
  offer("peer", nodes, "all others");
  byId("faults").replaceChildren(...address.getAll("fault").map(faultItem));
}

/** @param {{ html?: string, hash?: string, schedule?: string, violated?: string, error?: string }} result */
function showResult({ html = "", hash, schedule, violated, error }) {
  const verdict = violated ? `The invariant "${violated}" is violated.` : "All invariants hold.";
  byId("status").textContent = error ?? `${verdict} Hash of the run: ${hash}.`;
  byId("status").className = error || violated ? "failed" : "";
  // A new frame adds no entry to the history, so the browser's Back button returns to the run before.
  byId("view").replaceWith(Object.assign(byId("view").cloneNode(), { srcdoc: html }));
  Object.assign(byId("download"), { hidden: !schedule, href: `data:application/octet-stream,${encodeURIComponent(schedule ?? "")}` });
}

function run() {
  if (!location.hash) history.replaceState(null, "", `#${Object.values(EXAMPLES)[0]}`);
  showSettings();
  Object.assign(byId("status"), { textContent: "Running…", className: "" });
  worker?.terminate();
  worker = new Worker(workerUrl);
  worker.onmessage = ({ data }) => (data.scenarios ? offer("scenario", data.scenarios, field("scenario").value) : showResult(data));
  worker.postMessage(location.hash);
}

for (const [textContent, address] of Object.entries(EXAMPLES)) {
  byId("examples").append(Object.assign(document.createElement("a"), { textContent, href: `#${address}` }));
}
byId("settings").onchange = () => navigate(parameters().getAll("fault"));
field("kind").onchange = () => (byId("peer").hidden = field("kind").value !== "partition");
byId("fault").onsubmit = addFault;
addEventListener("submit", (event) => event.preventDefault());
addEventListener("hashchange", run);
run();
