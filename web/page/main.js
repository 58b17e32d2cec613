// Connects the buttons and the views to the worker that runs the engine.

import { byId, setAvailable } from "./dom.js";
import { getScript } from "./editor.js";
import { showEntries, showEntriesError } from "./entries.js";
import { clearOutput, showError, showLine, showResult } from "./output.js";

/** Time for a script to react to Stop, in milliseconds. After that, the page replaces the worker. */
const STOP_WAIT_MS = 1000;

// `build.js` defines WORKER_SOURCE. A page from `file://` cannot start a worker from a file.
const workerUrl = URL.createObjectURL(new Blob([WORKER_SOURCE], { type: "text/javascript" }));

let worker;
let isRunning = false;
let stopTimer;

/** Handlers for the messages of `worker.js`, by type. */
const handlers = {
  printed: ({ line }) => showLine(line),
  entries: ({ entries }) => showEntries(entries),
  unreadable: ({ error }) => showEntriesError(error),
  stopped: () => finish("Stopped. The entries remain."),
  returned({ json, durationMs }) {
    showResult(json);
    finish(`Finished in ${durationMs.toLocaleString("en")} ms.`);
  },
  failed({ error }) {
    showError(error);
    finish(error.kind ? `Failed: ${error.kind}.` : "Failed.");
  },
  crashed({ error }) {
    showError(error);
    restart("The engine crashed and was restarted. All entries were cleared.");
  },
};

startWorker();
byId("run").addEventListener("click", run);
byId("stop").addEventListener("click", stop);
byId("reset").addEventListener("click", () => restart("All entries were cleared."));
document.addEventListener("keydown", (event) => {
  if (event.key !== "Enter" || !(event.ctrlKey || event.metaKey)) return;
  event.preventDefault();
  run();
});

function startWorker() {
  worker = new Worker(workerUrl);
  worker.onmessage = ({ data }) => handlers[data.type](data);
  worker.onerror = ({ message }) => handlers.failed({ error: { message: message ?? "cannot start the engine" } });
}

function run() {
  if (isRunning) return;
  clearOutput();
  setState(true, "Running…");
  worker.postMessage({ type: "run", script: getScript() });
}

function stop() {
  if (!isRunning || stopTimer !== undefined) return;
  setState(true, "Stopping…");
  worker.postMessage({ type: "stop" });
  // A script that computes blocks the worker, so the message cannot arrive.
  stopTimer = setTimeout(restart, STOP_WAIT_MS, "Stopped by restarting the busy engine. All entries were cleared.");
}

function restart(status) {
  worker.onmessage = null;
  worker.terminate();
  startWorker();
  finish(status);
}

function finish(status) {
  clearTimeout(stopTimer);
  stopTimer = undefined;
  setState(false, status);
}

function setState(isNowRunning, status) {
  isRunning = isNowRunning;
  setAvailable(byId("run"), !isRunning);
  setAvailable(byId("stop"), isRunning);
  byId("status").textContent = status;
}
