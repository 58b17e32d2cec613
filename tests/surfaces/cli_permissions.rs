//! Tests the option `--actor` with every key command and with `run`.

use std::fs;

use tempfile::TempDir;

use crate::support::program::{Ran, finish, plimsoll};

const CONFIG: &str = "version: '1.0'
namespace: app
entries:
  - {name: db, kind: db.sql.sqlite, file: data.db}
  - {name: data, kind: store.sql, database: app:db, table_name: t, create_table: true}
  - {name: cache, kind: store.memory}
  - name: admins
    kind: security.policy
    groups: [admins]
    policy: {effect: allow, actions: '*', resources: '*'}
  - name: acquire
    kind: security.policy
    policy:
      effect: allow
      actions: store.get
      resources: app:data
      conditions: [{field: actor.id, operator: exists}]
  - name: writers
    kind: security.policy
    policy:
      effect: allow
      actions: 'store.key.*'
      resources: '*'
      conditions: [{field: actor.meta.level, operator: gte, value: 3}]
  - name: not_secrets
    kind: security.policy
    policy:
      effect: deny
      actions: 'store.key.*'
      resources: '*'
      conditions:
        - {field: key, operator: matches, value: '^secret:'}
        - {field: actor.id, operator: ne, value: root}
";

struct Program(TempDir);

impl Program {
    fn new() -> Self {
        let folder = TempDir::new().unwrap();
        fs::write(folder.path().join("app.yaml"), CONFIG).unwrap();
        let program = Self(folder);
        let root = ["--actor", "root", "--actor-group", "admins"];
        for key in ["user:1", "secret:1"] {
            let ran = program.run(&["set", "app:data", key, "v"], &root);
            assert_eq!(ran.code, 0, "{}", ran.stderr);
        }
        program
    }

    fn run(&self, arguments: &[&str], actor: &[&str]) -> Ran {
        let arguments = [&arguments[..1], actor, &arguments[1..]].concat();
        finish(plimsoll(&self.0, &arguments).env("PLIMSOLL_CONFIG", "app.yaml"), b"")
    }
}

const VERBS: &[&[&str]] = &[
    &["get", "app:data", "secret:1"],
    &["entry", "app:data", "secret:1"],
    &["has", "app:data", "secret:1"],
    &["set", "app:data", "secret:1", "x"],
    &["put", "app:data", "secret:1", "x"],
    &["delete", "app:data", "secret:1"],
    &["list", "app:data"],
    &["info", "app:data"],
];

#[test]
fn every_command_is_denied_without_its_right() {
    let program = Program::new();
    for verb in VERBS {
        let ran = program.run(verb, &["--actor", "ann"]);
        assert_eq!((ran.code, ran.stdout.as_str()), (2, ""), "{verb:?}");
        assert!(ran.stderr.contains("PermissionDenied: the actor \"ann\" has no right to store."));
        assert!(ran.stderr.contains("resource: app:data"), "{}", ran.stderr);

        let ran = program.run(verb, &[]);
        assert_eq!(ran.code, 2, "{verb:?}");
        assert!(ran.stderr.contains("an anonymous actor has no right to store.get in app:data"));
    }
    for verb in VERBS {
        let ran = program.run(verb, &["--actor", "root", "--actor-group", "admins"]);
        assert_eq!(ran.code, 0, "{verb:?} {}", ran.stderr);
    }
}

#[test]
fn actor_options_affect_permissions() {
    let program = Program::new();
    let senior = ["--actor", "ann", "--actor-meta", "level=3"];
    assert_eq!(program.run(&["list", "app:data"], &senior).stdout, "user:1\t\"v\"\n");
    assert_eq!(program.run(&["get", "app:data", "user:1"], &senior).stdout, "v\n");
    assert_eq!(program.run(&["get", "app:data", "secret:1"], &senior).code, 2);
    // A string is no number, and so has no order with one.
    for level in ["level=2", "level=\"3\"", "level=three", "other=3"] {
        let ran = program.run(&["list", "app:data"], &["--actor", "ann", "--actor-meta", level]);
        assert_eq!(ran.code, 2, "{level}");
    }
}

/// An actor that may not acquire a store cannot learn whether it exists.
#[test]
fn denied_and_unknown_stores_cause_the_same_output() {
    let program = Program::new();
    let told = |id: &str| {
        let ran = program.run(&["get", id, "k"], &["--actor", "ann"]);
        assert_eq!(ran.code, 2);
        ran.stderr.replace(id, "ID")
    };
    assert_eq!(told("app:cache"), told("app:none"));
}

#[test]
fn a_script_has_the_rights_of_its_actor() {
    let program = Program::new();
    let script = "local data = assert(require('store').get('app:data'))
        local page, err = data:list()
        print(err and err:kind() or #page.items)
        print(select(2, data:set('secret:2', 1)):kind())";
    fs::write(program.0.path().join("script.lua"), script).unwrap();
    for (actor, stdout) in [
        (&["--actor", "ann"][..], "PermissionDenied\nPermissionDenied\n"),
        (&["--actor", "ann", "--actor-meta", "level=5"], "1\nPermissionDenied\n"),
    ] {
        let ran = program.run(&["run", "script.lua"], actor);
        assert_eq!((ran.code, ran.stdout.as_str()), (0, stdout), "{}", ran.stderr);
    }
    let ran = program.run(&["run", "script.lua"], &[]);
    assert_eq!(ran.code, 1, "the script ends where it may not acquire the store");
}

#[test]
fn invalid_actor_options_are_rejected() {
    let program = Program::new();
    for (actor, says) in [
        (&["--actor", ""][..], "a value is required"),
        (&["--actor-group", "g"], "--actor <NAME>"),
        (&["--actor-meta", "a=1"], "--actor <NAME>"),
        (&["--actor", "ann", "--actor-meta", "level"], "write KEY=VALUE, such as role=editor"),
        (&["--actor", "ann", "--actor-meta", "=1"], "write KEY=VALUE"),
        (&["--actor", "ann", "--actor-meta", "a=null"], "null is not a value"),
    ] {
        let ran = program.run(&["list", "app:data"], actor);
        assert_eq!(ran.code, 2, "{actor:?}");
        assert!(ran.stderr.contains(says), "{actor:?}: {}", ran.stderr);
    }
}

/// Without policies the actor makes no difference.
#[test]
fn an_actor_has_no_effect_without_policies() {
    let program = Program::new();
    fs::write(
        program.0.path().join("app.yaml"),
        "{version: '1.0', namespace: app, entries: [{name: cache, kind: store.memory}]}",
    )
    .unwrap();
    for actor in [&[][..], &["--actor", "ann", "--actor-group", "g", "--actor-meta", "a=1"]] {
        assert_eq!(program.run(&["list", "app:cache"], actor).code, 0);
    }
}
