//! Tests for the command line and the Lua API.
#![cfg(all(feature = "blocking", feature = "cli", feature = "serde"))]
#![allow(clippy::unwrap_used)]

#[allow(dead_code, reason = "each test program uses a part")]
#[path = "../support"]
mod support {
    pub mod crdt_kind;
    pub mod expressions;
    pub mod false_node;
    pub mod host;
    pub mod kv_host;
    mod overlap;
    pub mod ports;
    pub mod postgres;
    pub mod program;
    pub mod reach;
    pub mod search;
    pub mod wait;
}

mod c_modules;
mod cli;
mod cli_admin;
mod cli_arguments;
mod cli_backup;
mod cli_backup_stores;
mod cli_closed_streams;
mod cli_data;
mod cli_explore;
mod cli_foreign_kinds;
mod cli_fuzz;
mod cli_history;
mod cli_init;
mod cli_input;
mod cli_kv;
mod cli_lock;
mod cli_opening;
mod cli_output;
mod cli_permissions;
mod cli_quota;
mod cli_repl;
mod cli_repl_terminal;
mod cli_sandbox;
mod cli_stores;
mod clocks;
mod executables;
mod kv_application;
mod kv_bytes;
mod kv_scripts;
mod kv_seed_blocks;
mod lock_proof;
mod lua_bad_input;
mod lua_blocking;
mod lua_documents;
mod lua_errors;
mod lua_failures;
mod lua_modules;
mod lua_programs;
mod lua_run;
mod lua_scripts;
mod lua_store;
mod lua_values;
mod released;
mod sandbox;
mod sandbox_patterns;
mod seed_blocks;
mod syncs;
