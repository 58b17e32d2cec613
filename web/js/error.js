/** Error of a call. `kind` is the name that `err:kind()` returns in Lua. A failed write has no effect. */
export class PlimsollError extends Error {
  name = "PlimsollError";

  constructor(kind, message) {
    super(message);
    this.kind = kind;
  }
}

export function invalid(message) {
  return new PlimsollError("Invalid", message);
}
