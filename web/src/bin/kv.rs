//! `kv.wasm`: the operations of [`plimsoll_web::kv`], and nothing else.
#![no_main]

use plimsoll_web as _;
