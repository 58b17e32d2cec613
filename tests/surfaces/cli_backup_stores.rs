//! Tests that a backup has every durable store and nothing deleted, and that a restore overwrites nothing.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _};
use std::path::Path;
use std::process::Stdio;

use rusqlite::Connection;
use tempfile::{TempDir, tempdir};

use crate::support::postgres;
use crate::support::program::{finish, plimsoll, run};
use crate::support::wait::wait_until;

const LINES: &str = r#"{"key":"a","value":[1,23]}
{"key":"b","value":{"x":null,"y":[]},"expires_at":4102444800.125}
{"key":"c","value":["é\u0000",-0.0,1e+300,{"$plimsoll":"bytes","hex":"00ff"}]}
"#;

const SQLITE: &str = "kind: db.sql.sqlite, file: app.db";

/// Returns a folder whose `c.yaml` has the SQL stores `app:sql`, with versions, and `app:plain`.
fn configured(database: &str) -> TempDir {
    let folder = tempdir().unwrap();
    let store = "kind: store.sql, database: 'app:db', create_table: true";
    let config = format!(
        "version: '1.0'\nnamespace: app\nentries:\n- {{name: db, {database}}}\n\
         - {{name: sql, {store}, table_name: kv, version_column_name: version}}\n\
         - {{name: plain, {store}, table_name: plain}}\n"
    );
    fs::write(folder.path().join("c.yaml"), config).unwrap();
    folder
}

/// Returns the settings of a database with a new role, and the name of the role.
fn on_postgres() -> (String, String) {
    let server = postgres::shared();
    let role = server.new_role();
    let options = server.options(&role);
    let database = format!(
        "kind: db.sql.postgres, host: 127.0.0.1, port: {}, database: {}, username: {role}, \
         password: '{}', options: {{sslmode: disable}}, pool: {{max_open: 1, max_idle: 1}}",
        options.port,
        options.database,
        postgres::PASSWORD
    );
    (database, role)
}

#[track_caller]
fn succeed(folder: impl AsRef<Path>, line: &str) -> String {
    let ran = run(folder, &Vec::from_iter(line.split(' ')));
    assert_eq!(ran.code, 0, "{line}: {ran:?}");
    ran.stdout
}

/// Runs a command that must be refused with a message that contains `remedy`.
#[track_caller]
fn refuse(folder: impl AsRef<Path>, line: &str, remedy: &str) {
    let ran = run(folder, &Vec::from_iter(line.split(' ')));
    assert!(ran.code > 1 && ran.stderr.contains(remedy), "{line}: {ran:?}");
}

#[track_caller]
fn import(folder: impl AsRef<Path>, store_and_options: &str, lines: &str) {
    let mut command = plimsoll(folder, &["import"]);
    let ran = finish(command.args(store_and_options.split(' ')).arg("-"), lines.as_bytes());
    assert_eq!(ran.code, 0, "{ran:?}");
}

/// Returns entries that fill several batches and the memory of a spool.
fn many_lines() -> String {
    let line = |number| format!("{{\"key\":\"m{number}\",\"value\":\"{}\"}}\n", "v".repeat(2_000));
    (10_000..12_500).map(line).collect()
}

fn move_backup(from: &TempDir, to: impl AsRef<Path>) {
    fs::copy(from.path().join("saved"), to.as_ref().join("saved")).unwrap();
}

fn names(folder: impl AsRef<Path>) -> Vec<String> {
    let entries = fs::read_dir(folder).unwrap();
    let mut names: Vec<_> =
        entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
fn restore_brings_back_each_built_in_store_and_kv() {
    let all = ["app:records", "app:deployments", "app:sessions", "kv:posts"];
    for stores in [&all[..], &all[..1], &all[3..]] {
        let old = tempdir().unwrap();
        let new = tempdir().unwrap();
        for store in stores {
            import(&old, store, "{\"key\":\"k\",\"value\":\"v\",\"expires_at\":4102444800}\n");
        }
        import(&old, "kv:posts", "{\"key\":\"m\",\"value\":\"\",\"metadata\":{\"a\":1}}\n");
        succeed(&old, "backup saved");
        move_backup(&old, &new);
        succeed(&new, "restore saved");
        for store in all {
            let export = format!("export {store}");
            assert_eq!(succeed(&new, &export), succeed(&old, &export), "{store}");
        }
    }
}

#[test]
fn restore_into_a_folder_writes_nowhere_else() {
    let old = tempdir().unwrap();
    let new = tempdir().unwrap();
    import(&old, "app:records", LINES);
    succeed(&old, "set kv:posts p text");
    fs::write(old.path().join(".plimsoll/django-cache.db"), "logged out").unwrap();
    let ran = run(&old, &["backup", "saved", "--folder", ".plimsoll"]);
    assert!(ran.code == 0 && ran.stderr.contains("leaves out django-cache.db"), "{ran:?}");
    move_backup(&old, &new);

    succeed(&new, "restore saved --folder trial");
    assert_eq!(names(&new), ["saved", "trial"]);
    fs::rename(new.path().join("trial/.luat"), new.path().join(".luat")).unwrap();
    fs::rename(new.path().join("trial"), new.path().join(".plimsoll")).unwrap();
    assert_eq!(succeed(&new, "export app:records"), LINES);
    assert_eq!(succeed(&new, "get kv:posts p").trim(), "text");

    // Only a configuration knows the stores in another file.
    fs::write(old.path().join(".plimsoll/app.db"), "").unwrap();
    refuse(&old, "backup other --folder .plimsoll", "--without 'app.db'");
    succeed(&old, "backup other --folder .plimsoll --without app.db");

    // The file of KV does not make a backup of a misspelled folder look right.
    refuse(&old, "backup other --folder .plimsol", "no data folder");
}

#[test]
fn backup_neither_replaces_a_database_nor_overlooks_the_file_of_kv() {
    let folder = configured(SQLITE);
    succeed(&folder, "set app:plain k 1 --config c.yaml");
    succeed(&folder, "set kv:posts p text");
    for database in ["app.db", ".luat/data/kv.db"] {
        refuse(&folder, &format!("backup {database} --config c.yaml"), "name another file");
    }
    succeed(&folder, "get app:plain k --config c.yaml");

    let elsewhere = tempdir().unwrap();
    let backup = format!("backup saved --config {}", folder.path().join("c.yaml").display());
    refuse(&elsewhere, &backup, "--without kv");
    succeed(&elsewhere, &format!("{backup} --without kv"));

    // A restore into a folder puts the file there.
    succeed(&folder, "set jobs k 1 --folder data");
    succeed(&folder, "backup saved --folder data");
    move_backup(&folder, &elsewhere);
    succeed(&elsewhere, "restore saved --folder data");
    refuse(&elsewhere, "backup again --folder data", "kv.db");
}

#[test]
fn restore_checks_all_targets_before_it_writes() {
    let old = tempdir().unwrap();
    for store in ["app:records", "app:deployments", "kv:posts"] {
        succeed(&old, &format!("set {store} old 1"));
    }
    succeed(&old, "backup saved");
    for (taken, name, other) in
        [("app:records", "app:records", "kv:posts"), ("kv:posts", "kv", "app:records")]
    {
        let new = tempdir().unwrap();
        move_backup(&old, &new);
        succeed(&new, &format!("set {taken} new 1"));
        let before = succeed(&new, &format!("export {taken}"));
        refuse(&new, "restore saved", &format!("--without {name}"));
        refuse(&new, "restore saved --without app:deployments", "no such SQL store");
        for store in [other, "app:deployments"] {
            assert_eq!(succeed(&new, &format!("export {store}")), "");
        }

        succeed(&new, &format!("restore saved --without {name}"));
        assert_eq!(succeed(&new, &format!("export {taken}")), before);
        for store in [other, "app:deployments"] {
            succeed(&new, &format!("get {store} old"));
        }
    }

    let other = configured(SQLITE);
    let mut config = fs::read_to_string(other.path().join("c.yaml")).unwrap();
    config += "cluster: {enabled: true, raft: {data_dir: data}}\n";
    fs::write(other.path().join("c.yaml"), config).unwrap();
    move_backup(&old, &other);
    refuse(&other, "restore saved --config c.yaml", "--without app:records");
    assert_eq!(names(&other), ["c.yaml", "saved"]);
}

#[test]
fn backup_fails_before_writing_if_a_store_cannot_be_read() {
    let folder = tempdir().unwrap();
    succeed(&folder, "set app:deployments k 1");
    fs::write(folder.path().join(".plimsoll/records.db"), "damaged ".repeat(1_000)).unwrap();
    let ran = run(&folder, &["backup", "-"]);
    assert!(ran.code > 1 && ran.stderr.contains("--without app:records"), "{ran:?}");
    assert_eq!(ran.stdout, "");
    refuse(&folder, "backup saved --without app:record", "--without app:records");
    succeed(&folder, "backup saved --without app:records");

    fs::remove_file(folder.path().join(".plimsoll/records.db")).unwrap();
    let ran = run(&folder, &["backup", "saved"]);
    assert!(ran.code == 0 && ran.stderr.contains("app:records has no table"), "{ran:?}");
}

#[test]
fn backup_keeps_the_rows_of_other_programs_and_no_other_table() {
    let old = configured(SQLITE);
    let new = configured(SQLITE);
    succeed(&old, "set app:plain first 1 --config c.yaml");
    let rows = "INSERT INTO plain VALUES ('big', '[12345678901234567891,0.12345678901234567890]', NULL), \
        ('binary', jsonb('{\"a\":1}'), NULL), ('integer', 7, NULL), ('invalid', 'no JSON', NULL), \
        ('past', '\"expired-secret\"', 1); CREATE TABLE users AS SELECT 'other-secret' AS password";
    Connection::open(old.path().join("app.db")).unwrap().execute_batch(rows).unwrap();
    succeed(&old, "backup saved --config c.yaml");
    assert!(!contains(&old.path().join("saved"), "-secret"));

    move_backup(&old, &new);
    succeed(&new, "restore saved --config c.yaml");
    let select = "SELECT group_concat(trim(CAST(value AS TEXT)), '|' ORDER BY key) FROM plain";
    let restored = Connection::open(new.path().join("app.db")).unwrap();
    assert_eq!(
        restored.query_row(select, [], |row| row.get::<_, String>(0)).unwrap(),
        r#"[12345678901234567891,0.12345678901234567890]|{"a":1}|"1"|7|no JSON"#
    );
}

fn contains(file: &Path, text: &str) -> bool {
    fs::read(file).unwrap().windows(text.len()).any(|window| window == text.as_bytes())
}

#[test]
fn backup_has_no_deleted_replaced_or_expired_value() {
    let folder = tempdir().unwrap();
    let stores = ["app:deployments", "app:sessions", "app:records", "kv:posts"];
    for store in stores {
        for line in
            ["set S a deleted-secret", "set S b replaced-secret", "delete S a", "set S b kept"]
        {
            succeed(&folder, &line.replace('S', store));
        }
    }
    // No later write gives a node the chance to remove these.
    let script = r#"for _, id in ipairs{"app:deployments", "app:sessions", "app:records"} do
        assert(require("store").get(id):set("c", "expired-secret", 1)) end"#;
    fs::write(folder.path().join("expire.lua"), script).unwrap();
    succeed(&folder, "run expire.lua");
    wait_until("the entries expire", || run(&folder, &["has", "app:records", "c"]).code == 1);

    succeed(&folder, "backup saved");
    assert!(contains(&folder.path().join("saved"), "kept"));
    assert!(!contains(&folder.path().join("saved"), "-secret"));
}

#[cfg(unix)]
fn next_token(folder: &TempDir) -> u64 {
    let lock = "lock app:sql lock --config c.yaml -- printenv PLIMSOLL_FENCING_TOKEN";
    succeed(folder, lock).trim().parse().unwrap()
}

/// Checks that a restore brings the rows from one configuration to another, with new versions.
#[cfg(unix)]
fn assert_restores(old: &TempDir, new: &TempDir) {
    let lines = LINES.to_owned() + &many_lines();
    import(old, "app:sql --config c.yaml", &lines);
    import(old, "app:plain --config c.yaml", LINES);
    let entry = succeed(old, "entry app:sql a --json --config c.yaml");
    let entry: serde_json::Value = serde_json::from_str(&entry).unwrap();
    succeed(old, "backup saved --config c.yaml");
    let lost_token = next_token(old);
    refuse(old, "restore saved --config c.yaml", "not empty");

    move_backup(old, new);
    succeed(new, "restore saved --config c.yaml");
    assert!(succeed(new, "export app:sql --config c.yaml") == lines);
    assert_eq!(succeed(new, "export app:plain --config c.yaml"), LINES);
    assert!(next_token(new) > lost_token);
    let version = entry["version"].as_str().unwrap();
    let ran =
        run(new, &["put", "app:sql", "a", "1", "--if-version", version, "--config", "c.yaml"]);
    assert!(ran.code == 1 && ran.stderr.contains("Conflict"), "{ran:?}");
}

#[test]
#[cfg(unix)]
fn restored_table_has_new_versions_and_greater_tokens() {
    assert_restores(&configured(SQLITE), &configured(SQLITE));
}

#[test]
#[cfg(unix)]
fn restore_needs_a_bound_for_tokens_that_are_ahead_of_the_clock() {
    let old = configured(SQLITE);
    let new = configured(SQLITE);
    next_token(&old);
    let raise = "UPDATE kv_revision SET revision = 5000000000000000";
    Connection::open(old.path().join("app.db")).unwrap().execute_batch(raise).unwrap();
    succeed(&old, "backup saved --config c.yaml");
    move_backup(&old, &new);
    refuse(&new, "restore saved --config c.yaml", "--tokens-above");
    succeed(&new, "restore saved --config c.yaml --tokens-above 5000000001000000");
    assert!(next_token(&new) > 5_000_000_001_000_000);
}

#[test]
#[cfg(unix)]
#[ignore = "needs PostgreSQL"]
fn rows_move_between_sqlite_and_each_column_of_postgresql() {
    for column in ["bytea", "jsonb"] {
        let [source, target] = [(); 2].map(|()| {
            let (database, role) = on_postgres();
            let table = format!(
                "CREATE TABLE plain (key text PRIMARY KEY, value {column}, expires_at bigint)"
            );
            postgres::shared().run_as(&role, &table);
            configured(&database)
        });
        assert_restores(&source, &configured(SQLITE));
        assert_restores(&configured(SQLITE), &target);
    }
}

/// Checks that a write during a stalled export succeeds, and that the export lacks it.
fn assert_exports_one_moment(folder: &TempDir) {
    let lines = many_lines() + "{\"key\":\"z\",\"value\":0}\n";
    import(folder, "app:sql --config c.yaml", &lines);
    let mut export = plimsoll(folder, &["export", "app:sql", "--config", "c.yaml"]);
    let mut export = export.stdout(Stdio::piped()).spawn().unwrap();
    let mut output = BufReader::new(export.stdout.take().unwrap());
    let mut exported = String::new();
    output.read_line(&mut exported).unwrap();
    succeed(folder, "set app:sql z changed --config c.yaml");
    output.read_to_string(&mut exported).unwrap();
    assert!(export.wait().unwrap().success());
    assert!(exported == lines, "{:?}", exported.lines().last());

    // The reader of the moment needs no second connection, and blocks no write of its own.
    succeed(folder, "copy app:sql app:plain --config c.yaml");
}

#[test]
fn slow_export_of_sqlite_is_one_moment_and_holds_up_no_write() {
    assert_exports_one_moment(&configured(SQLITE));
    // In a file without a write-ahead log, a reader excludes all writers.
    let folder = configured(SQLITE);
    let own_database = Connection::open(folder.path().join("app.db")).unwrap();
    own_database.execute_batch("CREATE TABLE users (name)").unwrap();
    assert_exports_one_moment(&folder);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn slow_export_of_postgresql_is_one_moment_and_holds_up_no_write() {
    assert_exports_one_moment(&configured(&on_postgres().0));
}
