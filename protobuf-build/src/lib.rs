//! Generates Rust code for the protocol buffers of `raft-proto`, without the program `protoc`.
//!
//! The workspace puts this crate in the place of `protobuf-build` (`[patch.crates-io]` in the root manifest). It has
//! the part of that crate's interface that the build script of `raft-proto` calls.

use std::path::{Path, PathBuf};
use std::{env, fs};

use protobuf_codegen_pure::{Codegen, Customize};

/// Collects `.proto` files and the folders that they import from.
#[derive(Default)]
pub struct Builder {
    files: Vec<PathBuf>,
    includes: Vec<PathBuf>,
}

impl Builder {
    /// Returns a builder without files.
    pub fn new() -> Self {
        Self::default()
    }

    /// Takes every file of a folder.
    pub fn search_dir_for_protos(&mut self, folder: &str) -> &mut Self {
        let entries = fs::read_dir(folder).unwrap_or_else(|error| panic!("{folder}: {error}"));
        let paths = entries.map(|entry| entry.expect("a readable folder").path());
        self.files = paths.filter(|path| path.is_file()).collect();
        self.files.sort();
        self
    }

    /// Adds folders that the files import from.
    pub fn includes<T: ToString>(&mut self, folders: &[T]) -> &mut Self {
        self.includes.extend(folders.iter().map(|folder| PathBuf::from(folder.to_string())));
        self
    }

    /// Adds the definitions that the files import and do not bring along.
    pub fn include_google_protos(&mut self) -> &mut Self {
        self.includes.push(Path::new(env!("CARGO_MANIFEST_DIR")).join("include"));
        self
    }

    /// Writes a module for each file, and `mod.rs`, to the folder `protos` of the build's output.
    pub fn generate(&self) {
        let out = PathBuf::from(env::var_os("OUT_DIR").expect("a build script has OUT_DIR"))
            .join("protos");
        fs::create_dir_all(&out).unwrap_or_else(|error| panic!("{}: {error}", out.display()));
        let customize = Customize {
            carllerche_bytes_for_bytes: Some(true),
            gen_mod_rs: Some(false),
            ..Customize::default()
        };
        Codegen::new()
            .customize(customize)
            .out_dir(&out)
            .inputs(&self.files)
            .includes(self.includes.iter().filter(|folder| folder.is_dir()))
            .run()
            .unwrap_or_else(|error| panic!("{:?}: {error}", self.files));
        let names = self.files.iter().filter_map(|file| file.file_stem());
        let modules: String = names.map(|name| format!("pub mod {};\n", name.display())).collect();
        fs::write(out.join("mod.rs"), modules)
            .unwrap_or_else(|error| panic!("{}: {error}", out.display()));
    }
}
