//! Functions that `js/scheduler.js` provides to the module.

#[link(wasm_import_module = "host")]
unsafe extern "C" {
    /// Returns the milliseconds since an arbitrary start. Changes of the system time have no effect.
    pub safe fn monotonic_ms() -> f64;

    /// Requests a poll of a script, at the latest after `delay_ms`.
    pub safe fn wake_after(script_id: u32, delay_ms: f64);

    /// Returns true if the running script was aborted or has reached its time limit.
    pub safe fn has_to_stop() -> bool;

    /// Passes output of the running script to JavaScript.
    pub fn write_output(address: *const u8, length: usize);
}
