//! Plimsoll in a C program. cbindgen makes `include/plimsoll.h` of these items and their comments.
//!
//! Invariants:
//! 1. No panic leaves an exported function (`call::guard`).
//! 2. The engine's code runs only on the engine's threads, which block signals (`engine`, `call`).
//! 3. Each pointer that a program owns is a block of `memory`.
//! 4. The ABI only grows: by functions, and by members at the end of a struct. Arrays of the
//!    library therefore contain pointers, and options state their size.
//!
//! The rules at the top of the header, which are in `cbindgen.toml`, are the safety contract.
#![allow(unsafe_code, non_camel_case_types)]

mod admin;
mod call;
mod engine;
mod error;
mod input;
mod lock;
mod memory;
mod output;
mod store;
mod update;
mod watch;
