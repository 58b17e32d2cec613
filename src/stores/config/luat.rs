//! Finds the data folder of a project with a `luat.toml`, where the command line keeps the file of the `KV` API.
//!
//! `luat.toml` belongs to another program. Plimsoll reads only `data_dir` in its section `[routing]`, and ignores the
//! rest.

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use toml::de::{DeTable, DeValue};

use super::problem::{Origin, Problem, into_error};
use super::source;
use super::typing_hint::typing_hint;
use crate::core::types::error::{Error, Result};
use crate::core::types::limits::CONFIG_FILE_BYTES_MAX;

/// Project folder in which the command line keeps the data of the `KV` API.
///
/// An optional `luat.toml` marks the project's root, and can change the data folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LuatProject {
    data_dir: PathBuf,
}

impl LuatProject {
    /// Finds the project of a folder: the nearest `luat.toml` in the folder or above it. Without such a file, the
    /// folder itself is the project.
    ///
    /// # Errors
    /// `INVALID`, with file, line and column, if `luat.toml` can't be read or is not TOML, or its `routing.data_dir` is
    /// not a path.
    pub fn find(folder: impl AsRef<Path>) -> Result<Self> {
        let folder = std::path::absolute(folder.as_ref()).map_err(|error| {
            Error::invalid(format!("{} is not a folder: {error}", folder.as_ref().display()))
        })?;
        // The settings file of the project may be in the folder or above it. It can move the data folder.
        for above in folder.ancestors() {
            let file = above.join(LUAT_TOML);
            if let Some(text) = read(&file)? {
                let parsed = read_data_dir(&source::name(&file), &text);
                let data_dir = parsed.map_err(|problem| into_error(vec![problem]))?;
                let data_dir = above.join(data_dir.unwrap_or_else(|| DEFAULT_DATA_DIR.to_owned()));
                return Ok(Self { data_dir });
            }
        }
        Ok(Self { data_dir: folder.join(DEFAULT_DATA_DIR) })
    }

    /// Returns the absolute path of the project's data folder, by default `.luat/data` in the project.
    #[must_use]
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Returns the path of the SQLite file with the data of the `KV` API.
    #[must_use]
    pub fn kv_file(&self) -> PathBuf {
        self.data_dir.join("kv.db")
    }
}

/// Returns the text of a file, or None if the file does not exist.
fn read(file: &Path) -> Result<Option<String>> {
    let unreadable = |error| {
        let remedy = "check its permissions, or remove it";
        Error::invalid(format!("{} can't be read: {error}; {remedy}", file.display()))
            .with_detail("file", file.display().to_string())
    };
    let opened = match File::open(file) {
        Ok(opened) => opened,
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Ok(None);
        }
        Err(error) => return Err(unreadable(error)),
    };
    let limit = CONFIG_FILE_BYTES_MAX;
    let mut bytes = Vec::new();
    opened.take(limit as u64 + 1).read_to_end(&mut bytes).map_err(unreadable)?;
    if bytes.len() > limit {
        return Err(Error::invalid(format!("{} has more than {limit} bytes", file.display()))
            .with_detail("limit", limit));
    }
    String::from_utf8(bytes)
        .map(Some)
        .map_err(|error| into_error(vec![source::not_utf8(&source::name(file), &error)]))
}

/// Parses the text of a `luat.toml`, and returns its setting `routing.data_dir`, or None if that is not set.
fn read_data_dir(file: &Arc<str>, text: &str) -> Result<Option<String>, Problem> {
    let problem = |at: usize, message: String| {
        Problem::new(Origin::at_byte(file, text.get(..at).unwrap_or(text)), message)
    };
    let table = DeTable::parse(text).map_err(|error| {
        let at = error.span().map_or(0, |span| span.start);
        let line = text.get(..at).map_or(1, |before| before.split('\n').count());
        let hint = typing_hint(text, line).map_or_else(String::new, |hint| format!("; {hint}"));
        problem(at, format!("this is not valid TOML: {}{hint}", error.message()))
    })?;
    let Some(routing) = table.get_ref().get("routing") else {
        return Ok(None);
    };
    let DeValue::Table(fields) = routing.get_ref() else {
        let message = "routing must be a section: write [routing]".to_owned();
        return Err(problem(routing.span().start, message));
    };
    let Some(data_dir) = fields.get("data_dir") else {
        return Ok(None);
    };
    match data_dir.get_ref() {
        DeValue::String(path) if !path.is_empty() && !path.contains('\0') => {
            Ok(Some(path.clone().into_owned()))
        }
        _ => {
            let message = format!("routing.data_dir must be a path, such as {DEFAULT_DATA_DIR:?}");
            Err(problem(data_dir.span().start, message))
        }
    }
}

const LUAT_TOML: &str = "luat.toml";
const DEFAULT_DATA_DIR: &str = ".luat/data";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_data_folder_is_read_from_luat_toml() {
        for (text, expected) in [
            ("", None),
            ("title = 1\n[server]\nport = 80\ndata_dir = 7", None),
            ("[routing]\nroutes = 'src'", None),
            ("[routing]\ndata_dir = \"data\"", Some("data")),
            (
                "[other]\nx = [1, {y = 1979-05-27}]\n[routing]\ndata_dir = '/var/kv'",
                Some("/var/kv"),
            ),
            ("routing = {data_dir = \"a b\"}", Some("a b")),
            ("routing.data_dir = '.luat/data'", Some(".luat/data")),
        ] {
            let parsed =
                read_data_dir(&"luat.toml".into(), text).map_err(|problem| problem.to_string());
            assert_eq!(parsed, Ok(expected.map(str::to_owned)), "{text}");
        }
    }

    #[test]
    fn invalid_luat_toml_is_rejected_with_its_position() {
        for (text, place, what) in [
            ("[routing]\ndata_dir = ", "luat.toml:2:", "not valid TOML"),
            ("a = 1\n\n[routing\n", "luat.toml:3:", "not valid TOML"),
            ("a = 1\na = 2", "luat.toml:2:", "not valid TOML"),
            ("[routing]\n\ndata_dir = 5", "luat.toml:3:12", "data_dir must be a path"),
            ("[routing]\ndata_dir = ''", "luat.toml:2:12", "data_dir must be a path"),
            ("\nrouting = 1", "luat.toml:2:11", "routing must be a section"),
        ] {
            let error = into_error(vec![read_data_dir(&"luat.toml".into(), text).expect_err(text)]);
            assert!(error.message().starts_with(place), "{text:?}: {error}");
            assert!(error.message().contains(what), "{text:?}: {error}");
            assert!(error.detail("line").is_some());
        }
    }
}
