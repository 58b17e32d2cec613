import { PlimsollError } from "./error.js";

/** `setTimeout` fires at once if its delay is longer. */
const DELAY_MS_MAX = 2 ** 31 - 1;
/** Length from which an unfinished line is printed, so that it does not grow without limit. */
const LINE_LENGTH_MAX = 2 ** 20;

/** One run of a script: its output, its reasons to stop, and the time of its next poll. */
export class Run {
  #print;
  #signal;
  #timeoutMs;
  #deadline;
  /** Holds the error that stops the script. A callback may throw any value, even undefined. */
  #failure;

  #decoder = new TextDecoder("utf-8", { ignoreBOM: true });
  /** Output since the last newline. */
  #unfinishedLine = "";

  #wakeAt = Infinity;
  #timer;
  #wake;

  constructor({ print, signal, timeoutMs }) {
    this.#print = print;
    this.#signal = signal;
    this.#timeoutMs = timeoutMs;
    this.#deadline = performance.now() + timeoutMs;
  }

  /** Calls a function of the user. If it throws, the script has to stop. */
  guard(callback) {
    try {
      return callback();
    } catch (error) {
      this.#failure ??= { error, isFromCallback: true };
    }
  }

  /** Returns true if the script was aborted, has run out of time, or a callback has thrown. */
  hasToStop() {
    if (this.#signal?.aborted) this.#failure ??= { error: this.#signal.reason };
    if (performance.now() >= this.#deadline) {
      const message = `the script ran longer than its time limit of ${this.#timeoutMs} ms`;
      this.#failure ??= { error: new PlimsollError("Timeout", message) };
    }
    return this.#failure !== undefined;
  }

  /** Throws the reason why the script was stopped, if it was. */
  throwFailure() {
    if (this.#failure) throw this.#failure.error;
  }

  /** Prints each line that `bytes` complete. */
  write(bytes) {
    this.guard(() => {
      const lines = this.#decoder.decode(bytes, { stream: true }).split("\n");
      lines[0] = this.#unfinishedLine + lines[0];
      this.#unfinishedLine = lines.pop();
      if (this.#unfinishedLine.length > LINE_LENGTH_MAX) {
        lines.push(this.#unfinishedLine);
        this.#unfinishedLine = "";
      }
      for (const line of lines) this.#printLine(line);
    });
  }

  /** Prints the last line, if it lacks a newline. */
  flush() {
    const line = this.#unfinishedLine + this.#decoder.decode();
    if (line !== "") this.guard(() => this.#printLine(line));
  }

  #printLine(line) {
    if (this.#failure?.isFromCallback) return;
    // Call it as a plain function, so that `this` stays private.
    const print = this.#print;
    print(line);
  }

  /** Ends the current or the next `wait`, at the latest after `delayMs`. */
  wakeAfter(delayMs) {
    this.#wakeAt = Math.min(this.#wakeAt, performance.now() + delayMs);
    if (this.#wake) this.#setTimer();
  }

  /** Waits until the script may continue or has to stop. Other tasks of JavaScript run meanwhile. */
  async wait() {
    const wakeNow = () => this.wakeAfter(0);
    this.#signal?.addEventListener("abort", wakeNow);
    await new Promise((resolve) => {
      this.#wake = resolve;
      this.#setTimer();
    });
    this.#signal?.removeEventListener("abort", wakeNow);
    clearTimeout(this.#timer);
    this.#wake = undefined;
    this.#wakeAt = Infinity;
  }

  #setTimer() {
    clearTimeout(this.#timer);
    const delayMs = this.hasToStop() ? 0 : Math.min(this.#wakeAt, this.#deadline) - performance.now();
    if (delayMs !== Infinity) this.#timer = setTimeout(this.#wake, Math.min(Math.max(delayMs, 0), DELAY_MS_MAX));
  }
}
