//! Warnings for the person who makes a call, who has usually set up no log.

/// Logs a warning, or prints it if the program has no subscriber. It must contain no key or value.
pub(crate) fn warn_caller(message: &str) {
    let line = message.replace(char::is_control, " ");
    #[cfg(feature = "node")]
    if cfg!(simulated) || tracing::dispatcher::has_been_set() {
        return tracing::warn!(target: "plimsoll::call", "{line}");
    }
    let line = format!("warning: plimsoll: {line}\n");
    _ = std::io::Write::write_all(&mut std::io::stderr(), line.as_bytes());
}
