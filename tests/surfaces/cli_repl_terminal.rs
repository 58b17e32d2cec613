//! Tests `plimsoll repl` as a person uses it, on a terminal, key by key.
#![cfg(unix)]

use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Child;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::{Duration, Instant};

use plimsoll::limits::REPL_HISTORY_CHUNKS_MAX;
use pty_process::Size;
use pty_process::blocking::{Pty, open};
use tempfile::TempDir;

use crate::support::program::{PLIMSOLL, terminal_command};
use crate::support::wait::retry;

/// A session on a terminal.
struct Terminal {
    child: Child,
    pty: Arc<Pty>,
    output: Receiver<Vec<u8>>,
    /// Terminal output that the test has not matched yet.
    unread: String,
}

impl Terminal {
    /// Starts a session for the owner of a home folder, and waits for its first prompt.
    fn start(home: &Path) -> Self {
        let mut terminal = Self::start_unread(home);
        terminal.expect("Ctrl-D leaves.");
        terminal.expect("> ");
        terminal
    }

    fn start_unread(home: &Path) -> Self {
        let (pty, pts) = open().unwrap();
        pty.resize(Size::new(24, 80)).unwrap();
        let command = terminal_command(PLIMSOLL, home.parent().unwrap(), &["repl"]);
        let child = command.env("HOME", home).env("TERM", "xterm").spawn(pts).unwrap();
        let pty = Arc::new(pty);
        let (sender, output) = channel();
        let reader = Arc::clone(&pty);
        thread::spawn(move || {
            let mut buffer = [0; 4_096];
            // The terminal of a program that has ended answers with an error.
            while let Ok(bytes @ 1..) = (&*reader).read(&mut buffer) {
                if sender.send(buffer[..bytes].to_vec()).is_err() {
                    return;
                }
            }
        });
        Self { child, pty, output, unread: String::new() }
    }

    fn press(&mut self, keys: &str) {
        (&*self.pty).write_all(keys.as_bytes()).unwrap();
    }

    /// Types a line, and enters it.
    fn enter(&mut self, line: &str) {
        self.press(&format!("{line}\r"));
    }

    /// Enters a line, and waits until its answer is shown and the next prompt too: until then keys go
    /// to the terminal and not to the editor. Answers what came before the answer.
    fn ask(&mut self, line: &str, answer: &str) -> String {
        self.enter(line);
        let before = self.expect(answer);
        self.expect("> ");
        before
    }

    /// Waits until a text is shown; answers what came before it.
    fn expect(&mut self, text: &str) -> String {
        let before = self.expect_within(PATIENCE, text);
        before.unwrap_or_else(|| panic!("{text:?} was not shown, but {:?}", self.unread))
    }

    fn expect_within(&mut self, patience: Duration, text: &str) -> Option<String> {
        let deadline = Instant::now() + patience;
        loop {
            if let Some((before, after)) = self.unread.split_once(text) {
                let (before, after) = (before.to_owned(), after.to_owned());
                self.unread = after;
                return Some(before);
            }
            let left = deadline.saturating_duration_since(Instant::now());
            let bytes = self.output.recv_timeout(left).ok()?;
            self.unread.push_str(&String::from_utf8_lossy(&bytes));
        }
    }

    /// Waits until the program has ended; its exit code.
    fn exit_code(mut self) -> i32 {
        let code = self.exit_code_within(PATIENCE);
        code.unwrap_or_else(|| panic!("it goes on: {:?}", self.unread))
    }

    fn exit_code_within(&mut self, patience: Duration) -> Option<i32> {
        let status = retry(patience, || self.child.try_wait().unwrap().ok_or(())).ok()?;
        Some(status.code().unwrap_or(-1))
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A home folder in a folder of its own, which goes with the first.
fn home() -> (TempDir, std::path::PathBuf) {
    let folder = TempDir::new().unwrap();
    let home = folder.path().join("home");
    fs::create_dir(&home).unwrap();
    (folder, home)
}

#[test]
fn greeting_shows_a_line_that_works() {
    let (_folder, home) = home();
    let mut terminal = Terminal::start_unread(&home);
    terminal.expect("Try: ");
    let line = terminal.expect("\r\n");
    terminal.expect("> ");
    terminal.ask(&line, "has_more = false");
    terminal.ask("help", "cache:increment");
}

#[test]
fn multiline_chunk_is_recalled_in_the_next_session() {
    let (_folder, home) = home();
    let mut terminal = Terminal::start(&home);
    terminal.enter("for i = 1, 2 do");
    terminal.expect(">> ");
    terminal.enter("print('line ' .. i)");
    terminal.expect(">> ");
    terminal.ask("end", "line 1\r\nline 2\r\n");
    terminal.ask("6 * 7", "\r\n42\r\n");
    terminal.press(CTRL_D);
    assert_eq!(terminal.exit_code(), 0);

    let file = home.join(".plimsoll/history");
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    let mut terminal = Terminal::start(&home);
    terminal.press(UP);
    terminal.expect("6 * 7");
    terminal.ask(" + 1", "\r\n43\r\n");
    terminal.press(&[UP, UP, UP].concat());
    terminal.ask("", "line 1\r\nline 2\r\n");
    terminal.press(CTRL_D);
    assert_eq!(terminal.exit_code(), 0);
}

#[test]
fn tab_completes_stores_and_methods() {
    let (_folder, home) = home();
    let mut terminal = Terminal::start(&home);
    terminal.press("cache = store.get(\"app:c\t");
    terminal.expect("app:cache\")");
    terminal.enter("");
    terminal.expect("> ");
    terminal.press("cache:set_\t");
    terminal.ask("{k = {n = 7}})", "\r\ntrue\r\n");
    terminal.press("cache:\t\t");
    // The list is sorted down its columns, so only its first entry has a fixed place in the output.
    terminal.expect("delete");
    let methods = terminal.expect("> cache:");
    for method in ["get", "lock", "transact", "watch"] {
        assert!(methods.contains(method), "{methods:?}");
    }
    terminal.enter("get('k')");
    terminal.expect("{n = 7}\r\n");
}

#[test]
fn ctrl_c_stops_the_running_input_but_not_the_session() {
    let (_folder, home) = home();
    let mut terminal = Terminal::start(&home);
    for chunk in [
        "while true do end",
        "while true do pcall(error) end",
        "return setmetatable({}, {__tostring = function() while true do end end})",
        "time.sleep(1000)",
        "for change in store.get('app:cache'):watch() do print(change) end",
    ] {
        terminal.enter("kept = 6");
        terminal.expect("> ");
        // Put together, so that the echo of what was typed is not taken for the start.
        terminal.enter(&format!("print('star' .. 'ted') {chunk}"));
        terminal.expect("started\r\n");
        terminal.press(CTRL_C);
        terminal.expect("\r\ninterrupted");
        terminal.expect("> ");
        terminal.ask("kept * 7", "\r\n42\r\n");
    }
    terminal.press(CTRL_D);
    assert_eq!(terminal.exit_code(), 0);
}

#[test]
fn third_ctrl_c_ends_a_session_that_cannot_stop_its_input() {
    let (_folder, home) = home();
    let mut terminal = Terminal::start(&home);
    terminal.enter("print('star' .. 'ted') io.read()");
    terminal.expect("started\r\n");
    // Two presses at once may be heard as one.
    let mut presses = 0;
    while terminal.expect_within(A_MOMENT, "Ctrl-C once more ends plimsoll").is_none() {
        presses += 1;
        assert!(presses < 100, "{:?}", terminal.unread);
        terminal.press(CTRL_C);
    }
    assert!(presses >= 2);
    terminal.press(CTRL_C);
    assert_eq!(terminal.exit_code(), 130);
}

#[test]
fn ctrl_c_discards_typed_input() {
    let (_folder, home) = home();
    let mut terminal = Terminal::start(&home);
    terminal.press("half a line");
    terminal.expect("line");
    terminal.press(CTRL_C);
    terminal.expect("> ");
    terminal.enter("for i = 1, 3 do");
    terminal.expect(">> ");
    terminal.press("print(");
    terminal.expect("print(");
    terminal.press(CTRL_C);
    terminal.expect("> ");
    let before = terminal.ask("6 * 7", "\r\n42\r\n");
    assert!(!before.contains("error"), "{before}");
    terminal.press(CTRL_D);
    assert_eq!(terminal.exit_code(), 0);
}

#[test]
fn prompt_does_not_overwrite_output_without_a_newline() {
    let (_folder, home) = home();
    let mut terminal = Terminal::start(&home);
    terminal.enter("do io.write('ab' .. 'cd') end");
    terminal.expect("abcd");
    let before = terminal.expect("> ");
    assert!(before.contains(&" ".repeat(79)), "{before:?}");
}

#[test]
fn pasted_block_runs_as_a_whole() {
    let (_folder, home) = home();
    let mut terminal = Terminal::start(&home);
    let paste = |block: &str| format!("\x1b[200~{}\x1b[201~\r", block.replace('\n', "\r"));
    terminal
        .press(&paste("local n = 20\nlocal text = ('x')\n  :rep(2)\nn + 1, text\nfor i = 1, 2 do"));
    terminal.expect("\r\n21\r\n\"xx\"\r\n");
    terminal.expect(">> ");
    terminal.ask("n = n + i end print('en' .. 'd')", "end\r\n");
    terminal.ask("n * 2", "\r\n46\r\n");
    terminal.press(&paste("error('no')\nn = 0"));
    terminal.expect("the rest of the pasted lines did not run");
    terminal.expect("> ");
    terminal.ask("n * 3", "\r\n69\r\n");
}

#[test]
fn session_warns_once_if_its_history_cannot_be_saved() {
    let (folder, _) = home();
    let home = folder.path().join("file");
    fs::write(&home, "").unwrap();
    let mut terminal = Terminal::start_unread(&home);
    terminal.expect("the history of this session is not kept");
    terminal.expect("> ");
    terminal.ask("6 * 7", "\r\n42\r\n");
    terminal.press(UP);
    let before = terminal.ask(" + 1", "\r\n43\r\n");
    assert!(!before.contains("not kept"), "{before}");
}

#[test]
fn history_file_is_limited_and_omits_chunks_after_a_space() {
    let (_folder, home) = home();
    let file = home.join(".plimsoll/history");
    fs::create_dir(home.join(".plimsoll")).unwrap();
    let old: Vec<_> = (0..REPL_HISTORY_CHUNKS_MAX + 200).map(|i| format!("old({i})")).collect();
    fs::write(&file, format!("#V2\n{}\n", old.join("\n"))).unwrap();
    let mut terminal = Terminal::start(&home);
    terminal.ask(" 'sec' .. 'ret'", "\r\n\"secret\"\r\n");
    terminal.ask("6 * 7", "\r\n42\r\n");
    terminal.press(CTRL_D);
    assert_eq!(terminal.exit_code(), 0);
    let kept = fs::read_to_string(&file).unwrap();
    let chunks: Vec<_> = kept.lines().skip(1).collect();
    assert_eq!(chunks.len(), REPL_HISTORY_CHUNKS_MAX);
    assert_eq!(chunks[chunks.len() - 2..], ["old(1199)", "6 * 7"]);
}

#[test]
fn os_exit_leaves_with_its_code() {
    let (_folder, home) = home();
    let mut terminal = Terminal::start(&home);
    terminal.enter("os.exit(7)");
    assert_eq!(terminal.exit_code(), 7);
}

const CTRL_C: &str = "\x03";
const CTRL_D: &str = "\x04";
const UP: &str = "\x1b[A";

/// Longer than the answer to a key takes on a machine that is not.
const A_MOMENT: Duration = Duration::from_millis(500);
/// Longer than anything here takes on a machine that is busy.
const PATIENCE: Duration = Duration::from_secs(60);

#[test]
fn ctrl_c_ends_the_locks_of_a_chunk_and_its_wait_for_one() {
    let (_folder, home) = home();
    let mut terminal = Terminal::start(&home);
    terminal.ask("c = store.get('app:cache') held = c:lock('a') return 6 * 7", "42");
    terminal.enter("do local b <close> = c:lock('b') print(7 * 7) c:lock('a') end");
    terminal.expect("49\r\n");
    terminal.press(CTRL_C);
    terminal.expect("interrupted");
    terminal.expect("> ");
    terminal.ask("held:release() time.sleep(1) return #c:list().items + 999 + 1", "1000");
}
