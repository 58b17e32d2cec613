//! Tests `--skip-foreign-kinds`, with configurations that also have entries of Wippy.

use std::fs;

use tempfile::TempDir;

use crate::support::program::{Ran, run};

const SKIP: &str = "--skip-foreign-kinds";

/// Returns a folder with `main.lua`, and an `_index.yaml` that has a store and an entry of this kind.
fn project(kind: &str) -> TempDir {
    let folder = TempDir::new().unwrap();
    let config = format!(
        "version: '1.0'
namespace: app
entries:
  - {{name: jobs, kind: store.kv.raft, namespace: jobs}}
  - {{name: other, kind: '{kind}', source: 'file://main.lua'}}
cluster: {{enabled: true, name: solo, raft: {{data_dir: data}}}}
"
    );
    fs::write(folder.path().join("_index.yaml"), config).unwrap();
    let script = "print(require('store').get('app:jobs'):info().id, ...)";
    fs::write(folder.path().join("main.lua"), script).unwrap();
    folder
}

fn run_line(folder: &TempDir, line: &str) -> Ran {
    run(folder, &Vec::from_iter(line.split(' ')))
}

#[test]
fn advice_of_run_leads_to_a_script_that_runs() {
    for kind in ["function.lua", "env.storage.memory", "security.token_store", "db.sql.mysql"] {
        let folder = project(kind);
        let ran = run_line(&folder, "run --config _index.yaml main.lua");
        assert!(ran.code == 2 && ran.stderr.contains(&format!("; {SKIP} leaves out")), "{ran:?}");
        for line in [
            format!("run --config _index.yaml {SKIP} main.lua"),
            format!("{SKIP} --config _index.yaml run main.lua"),
        ] {
            let ran = run_line(&folder, &line);
            assert_eq!((ran.code, &*ran.stdout), (0, "app:jobs\n"), "{kind}: {line}: {ran:?}");
        }
    }
}

#[test]
fn each_command_with_config_has_the_option() {
    let folder = TempDir::new().unwrap();
    let help = run(&folder, &["--help"]).stdout;
    let list = help.split_once("Options:").unwrap().0;
    let names = list.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    let mut checked = 0;
    // Other programs carry out `sim` and `models`.
    for name in names.filter(|name| !["sim", "models"].contains(name)) {
        let help = run(&folder, &[name, "--help"]).stdout;
        let has = |option| help.lines().any(|line| line.trim_start().starts_with(option));
        if has("--config <") {
            assert!(has(SKIP), "{name}");
            checked += 1;
        }
    }
    assert!(checked > 20, "{checked}");
}

#[test]
fn commands_leave_out_foreign_entries() {
    let folder = project("function.lua");
    let test = "require('explore').test('t', function(t) t:actor('a', error) t:run() end)";
    fs::write(folder.path().join("test.lua"), test).unwrap();
    let with_skip = |line: &str| run_line(&folder, &format!("{line} --config _index.yaml {SKIP}"));
    for line in ["set app:jobs k v", "export app:jobs", "status", "backup saved", "check-data"] {
        let ran = with_skip(line);
        assert_eq!(ran.code, 0, "{line}: {ran:?}");
    }
    fs::remove_dir_all(folder.path().join("data")).unwrap();
    assert_eq!(with_skip("restore saved").code, 0);
    assert_eq!(with_skip("get app:jobs k").stdout, "v\n");

    // A command that a message suggests needs the option too.
    let ran = with_skip("explore test.lua");
    assert!(ran.stdout.contains(&format!("--config _index.yaml {SKIP} --test")), "{ran:?}");
}

#[test]
fn kind_that_may_be_ours_is_skipped_only_by_check_config() {
    for kind in [
        "security.policy.expr",
        "security.policy_with_a_long_name_of_its_own",
        "Security.Policy.Expr",
        "SECURITY.POLICY",
        "security.polcy",
        "securty.policy.expr",
        "store.memroy",
        "db.sql.postgresql",
    ] {
        let folder = project(kind);
        for line in [
            "run --config _index.yaml main.lua".to_owned(),
            format!("run --config _index.yaml {SKIP} main.lua"),
            format!("set app:jobs k v --config _index.yaml {SKIP}"),
        ] {
            let ran = run_line(&folder, &line);
            let is_explained =
                ran.stderr.contains(kind) && ran.stderr.contains("only check-config");
            assert!(ran.code == 2 && is_explained, "{line}: {ran:?}");
        }
        assert!(!folder.path().join("data").exists());
        let ran = run_line(&folder, &format!("check-config _index.yaml {SKIP}"));
        assert!(ran.code == 0 && ran.stdout.contains(&format!("{kind}  skipped")), "{ran:?}");
    }
}

/// The server reads the configuration again, and must not stumble over the foreign entry then.
#[cfg(unix)]
#[test]
fn node_with_foreign_entries_follows_its_list_of_tokens() {
    use std::io::{Read as _, Write as _};
    use std::os::unix::fs::PermissionsExt as _;

    use crate::support::ports::free_port;
    use crate::support::program::plimsoll;
    use crate::support::wait::wait_until;

    struct Node(std::process::Child);
    impl Drop for Node {
        fn drop(&mut self) {
            _ = self.0.kill();
            _ = self.0.wait();
        }
    }

    let folder = project("function.lua");
    for name in ["a", "b"] {
        let file = folder.path().join(name);
        fs::write(&file, name.repeat(64)).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
    }
    let port = free_port();
    let path = folder.path().join("_index.yaml");
    let config = fs::read_to_string(&path).unwrap();
    let admit_only = |name: &str| {
        let tokens = format!("[{{actor: {name}, file: {name}}}]");
        let grpc = format!("grpc: {{bind_addr: 127.0.0.1, bind_port: {port}, tokens: {tokens}}}");
        fs::write(&path, config.replace("name: solo", &format!("name: solo, {grpc}"))).unwrap();
    };
    let answers = |name: &str, status: &str| {
        let Ok(mut stream) = std::net::TcpStream::connect(("127.0.0.1", port)) else {
            return false;
        };
        let head = "GET /v1/stores/app:jobs/entries HTTP/1.0\r\nHost: localhost";
        _ = write!(stream, "{head}\r\nAuthorization: Bearer {}\r\n\r\n", name.repeat(64));
        let mut response = String::new();
        _ = stream.read_to_string(&mut response);
        response.split(' ').nth(1) == Some(status)
    };

    admit_only("a");
    let arguments = ["node", "--config", "_index.yaml", SKIP, "--log", "error"];
    let _node =
        Node(plimsoll(&folder, &arguments).stdout(std::process::Stdio::null()).spawn().unwrap());
    wait_until("the first token is admitted", || answers("a", "200"));
    admit_only("b");
    wait_until("the first token is revoked", || answers("a", "401"));
    assert!(answers("b", "200"));
}
