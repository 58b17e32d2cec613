//! How a user runs a test suite: through cargo in a clone, or as an installed command.

use std::path::PathBuf;

/// A test suite, by its name: `sim`, `madsim` or `models`.
#[derive(Clone, Copy, Debug)]
pub struct Suite(pub &'static str);

impl Suite {
    /// Returns the clone of the repository that contains the working directory, if any.
    #[must_use]
    pub fn repository() -> Option<PathBuf> {
        let here = std::env::current_dir().ok()?;
        let mut folders = here.ancestors().map(PathBuf::from);
        folders.find(|it| it.join("bugs/apply.rs").is_file() && it.join("sim/Cargo.toml").is_file())
    }

    /// Returns the command that runs the suite from the working directory.
    #[must_use]
    pub fn command(self) -> String {
        match (Self::repository(), self.0) {
            (Some(_), name) => format!("cargo {name}"),
            (None, "madsim") => "plimsoll sim madsim".to_owned(),
            (None, name) => format!("plimsoll {name}"),
        }
    }

    /// Returns the default folder for the files of failed runs.
    #[must_use]
    pub fn folder(self) -> PathBuf {
        match Self::repository() {
            Some(_) => format!("target/{}", self.0).into(),
            None => "plimsoll-failures".into(),
        }
    }
}
