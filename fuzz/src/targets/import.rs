//! Imports the input into a memory store.
//!
//! An error names its line. The export of the store imports to the same entries, and so does the
//! input as Windows saves it.

use plimsoll::cli::import_fuzzer_input;
use plimsoll::{Config, ErrorKind, MemoryOptions, Plimsoll, Result};
use tokio::runtime::Builder;

pub fn run(data: &[u8]) {
    let (result, lines) = import(data.to_vec());
    if let Err(error) = &result {
        assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
        assert!(error.message().starts_with("line") || data.starts_with(b"\x1f\x8b"), "{error}");
    }
    assert_eq!(import(lines.join("\n").into()), (Ok(()), lines.clone()));

    // A NUL can make the input UTF-16 already.
    let Some(text) = str::from_utf8(data).ok().filter(|it| !it.contains('\0')) else { return };
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let (other_result, others) = import(text.encode_utf16().flat_map(u16::to_le_bytes).collect());
    assert_eq!(result.is_ok(), other_result.is_ok(), "{result:?} {other_result:?}");
    assert_eq!(without_deadlines(&lines), without_deadlines(&others));
}

/// A store shortens a distant deadline to 100 years from the time of the write.
fn without_deadlines(lines: &[String]) -> Vec<&str> {
    lines.iter().map(|it| it.rsplit_once(r#","expires_at":"#).map_or(&**it, |it| it.0)).collect()
}

fn import(file: Vec<u8>) -> (Result<()>, Vec<String>) {
    Builder::new_current_thread().enable_time().build().unwrap().block_on(async {
        let config = Config::builder().memory("a:s", MemoryOptions::default()).build().unwrap();
        let engine = Plimsoll::open(config).await.unwrap();
        import_fuzzer_input(file, engine.store("a:s").await.unwrap()).await
    })
}
