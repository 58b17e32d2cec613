//! Generates `proto/generated` from `proto/plimsoll/v1/store.proto`, without `protoc`:
//!
//! ```sh
//! cargo run --manifest-path proto/generate/Cargo.toml
//! ```

use std::error::Error;
use std::{env, fs};

use prost::Message as _;

const SOURCE: &str = "plimsoll/v1/store.proto";
const CODE: &str = "generated/plimsoll.v1.rs";
const DESCRIPTORS: &str = "generated/plimsoll.v1.binpb";

fn main() -> Result<(), Box<dyn Error>> {
    env::set_current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))?;
    let descriptors = protox::compile([SOURCE], ["."])?;
    fs::write(DESCRIPTORS, descriptors.encode_to_vec())?;
    tonic_prost_build::configure()
        .build_transport(false)
        .bytes(".")
        .btree_map(".")
        .out_dir("generated")
        .compile_fds(descriptors)?;

    // A test compares these hashes with the files, and so notices that one of them has changed.
    let mut hashes = String::new();
    for file in [SOURCE, CODE, DESCRIPTORS] {
        hashes += &format!("{:016x} {file}\n", xxhash_rust::xxh3::xxh3_64(&fs::read(file)?));
    }
    Ok(fs::write("generated/hashes", hashes)?)
}
