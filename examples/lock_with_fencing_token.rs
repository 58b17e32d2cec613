//! A lock. Its fencing token keeps a former holder from using the protected resource.
//! `cargo run --example lock_with_fencing_token`
use std::error::Error;
use std::io::{Write, stdout};
use std::time::Duration;

use plimsoll::{Config, LockOptions, MemoryOptions, Plimsoll};

/// Resource that the lock protects. It rejects a token that is older than the newest one it has seen.
#[derive(Default)]
struct Printer {
    newest_token: u64,
}

impl Printer {
    fn print(&mut self, token: u64, text: &str) -> String {
        if token < self.newest_token {
            return format!("refused: {text}");
        }
        self.newest_token = token;
        format!("printed: {text}")
    }
}

/// Runs the example and prints its results to `out`.
pub async fn run(out: &mut impl Write) -> Result<(), Box<dyn Error>> {
    let config = Config::builder().memory("app:locks", MemoryOptions::default()).build()?;
    let engine = Plimsoll::open(config).await?;
    let (locks, mut printer) = (engine.store("app:locks").await?, Printer::default());
    let options = LockOptions::default().ttl(Duration::from_secs(1));

    let first = locks.lock("printer", options.clone()).await?;
    writeln!(out, "{}", printer.print(first.token(), "by the first"))?;
    let refusal = locks.lock("printer", options.clone().wait(Duration::ZERO)).await;
    writeln!(out, "the second: {:?}", refusal.expect_err("it is taken").kind())?;

    // The only thread of this program stalls, so nothing renews the lock, and it expires.
    std::thread::sleep(Duration::from_millis(1_100));
    let second = locks.lock("printer", options).await?;
    writeln!(out, "{}", printer.print(second.token(), "by the second"))?;

    // The first holder may have checked `is_held` just before the stall. Only the token stops it.
    writeln!(out, "{}", printer.print(first.token(), "by the first, late"))?;
    Ok(second.release().await?)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    run(&mut stdout()).await
}
