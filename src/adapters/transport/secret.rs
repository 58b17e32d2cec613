//! The secret that all nodes and clients of a cluster share.
//!
//! While the secret changes, its file has a second line with another valid secret. Afterwards, a
//! line `retired SECRET` keeps the client sessions valid that the old one has signed.
//!
//! Invariant: only [`Secret::to_hex`] returns the secret. `Debug` and errors never contain it.

use std::fmt;
use std::io::Read;
use std::path::{Path, PathBuf};

use crate::core::types::quote::shell_path;

const SECRET_BYTES: usize = 32;

/// Character that some editors write at the start of a file.
const BYTE_ORDER_MARK: char = '\u{feff}';

/// Maximum number of bytes to read from a secret file, including white space around the digits.
const FILE_BYTES_MAX: u64 = 4_096;

/// Secret of a cluster. Everyone who knows it can connect to the cluster.
///
/// ```
/// use plimsoll::transport::Secret;
///
/// let secret = Secret::parse(&"ab".repeat(32))?;
/// assert_eq!(format!("{secret:?}"), "Secret(not shown)");
/// # Ok::<(), plimsoll::transport::SecretError>(())
/// ```
#[derive(Clone)]
pub struct Secret {
    first: Key,
    /// Another secret with which a connection can be opened.
    second: Option<Key>,
    /// Former secret, which opens no connection.
    retired: Option<Key>,
}

pub(super) type Key = [u8; SECRET_BYTES];

/// Error of [`Secret::parse`] and [`Secret::from_file`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecretError {
    /// The file cannot be read.
    Unreadable {
        /// Path of the file.
        file: PathBuf,
        /// Message of the operating system.
        why: String,
    },
    /// Every user of the computer can access the file.
    Exposed {
        /// Path of the file.
        file: PathBuf,
        /// Permissions of the file.
        mode: u32,
    },
    /// The text is not 64 hexadecimal digits.
    Malformed {
        /// File that was read, or None if the secret was given as a string.
        file: Option<PathBuf>,
    },
}

impl Secret {
    /// Creates a secret from random bytes.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; SECRET_BYTES]) -> Self {
        Self { first: bytes, second: None, retired: None }
    }

    /// Parses 64 hexadecimal digits. Ignores white space and a byte order mark around them.
    ///
    /// # Errors
    /// [`SecretError::Malformed`] for any other text.
    pub fn parse(text: &str) -> Result<Self, SecretError> {
        let digits = text.trim_start_matches(BYTE_ORDER_MARK).trim();
        read_hex(digits).map(Self::from_bytes).ok_or(SecretError::Malformed { file: None })
    }

    /// Reads a secret from a file. Only the owner and the group of the file may have access to it.
    ///
    /// While the secret of a cluster changes, the file may have a second valid one on its next line.
    ///
    /// # Errors
    /// If the file is unreadable, grants permissions to other users, or does not contain a secret.
    pub fn from_file(file: impl AsRef<Path>) -> Result<Self, SecretError> {
        let file = file.as_ref();
        let unreadable = |error: std::io::Error| SecretError::Unreadable {
            file: file.to_owned(),
            why: error.to_string(),
        };
        let opened = &crate::adapters::system::File::open(file).map_err(unreadable)?;
        if !cfg!(simulated) {
            check_mode(file, &opened.metadata().map_err(unreadable)?)?;
        }
        let mut bytes = Vec::new();
        opened.take(FILE_BYTES_MAX).read_to_end(&mut bytes).map_err(unreadable)?;
        let malformed = SecretError::Malformed { file: Some(file.to_owned()) };
        let text = str::from_utf8(&bytes).map_err(|_| malformed.clone())?;
        Self::parse_lines(text).ok_or(malformed)
    }

    fn parse_lines(text: &str) -> Option<Self> {
        let is_blank = |it: char| it.is_whitespace() || it == BYTE_ORDER_MARK;
        let lines = text.split(['\r', '\n']).map(|line| line.trim_matches(is_blank));
        let (mut valid, mut retired) = (Vec::new(), Vec::new());
        for line in lines.filter(|line| !line.is_empty()) {
            match line.strip_prefix("retired") {
                Some(digits) => retired.push(read_hex(digits.trim_start())?),
                None => valid.push(read_hex(line)?),
            }
        }
        let (first, second) = (*valid.first()?, valid.get(1).copied());
        (valid.len() <= 2 && retired.len() <= 1).then(|| Self {
            first,
            second,
            retired: retired.pop(),
        })
    }

    /// Returns the secret as 64 hexadecimal digits.
    #[must_use]
    pub fn to_hex(&self) -> String {
        self.first.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    pub(crate) const fn as_bytes(&self) -> &[u8; SECRET_BYTES] {
        &self.first
    }

    /// Returns the secrets that are valid, in the order of their file.
    pub(crate) fn valid(&self) -> impl Iterator<Item = &Key> {
        std::iter::once(&self.first).chain(&self.second)
    }

    /// Returns the valid secrets, and then the retired one.
    #[cfg_attr(not(feature = "grpc"), allow(dead_code))]
    pub(crate) fn all(&self) -> impl Iterator<Item = &Key> {
        self.valid().chain(&self.retired)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(not shown)")
    }
}

impl fmt::Display for SecretError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreadable { file, why } => {
                write!(f, "cannot read the secret in {}: {why}", file.display())
            }
            Self::Exposed { file, mode } => {
                write!(
                    f,
                    "every user of this computer may access the secret in {} (mode {mode:03o}); in Kubernetes \
                     set defaultMode: 0440 for its volume, elsewhere run: chmod 600 {}",
                    file.display(),
                    shell_path(file)
                )
            }
            Self::Malformed { file } => {
                match file {
                    Some(file) => write!(f, "{} does not contain a secret", file.display())?,
                    None => f.write_str("this is not a secret")?,
                }
                f.write_str(": a secret is 32 random bytes, as 64 hexadecimal digits")?;
                let lines =
                    "; a file has one or two such lines, and at most one line `retired SECRET`";
                f.write_str(if file.is_some() { lines } else { "" })
            }
        }
    }
}

impl std::error::Error for SecretError {}

#[cfg(unix)]
fn check_mode(file: &Path, metadata: &std::fs::Metadata) -> Result<(), SecretError> {
    use std::os::unix::fs::PermissionsExt;

    let mode = metadata.permissions().mode() & 0o777;
    // Allow access for the group, because Kubernetes shares a secret with the group of the pod.
    let other_users_have_access = mode & 0o007 != 0;
    if other_users_have_access {
        return Err(SecretError::Exposed { file: file.to_owned(), mode });
    }
    Ok(())
}

/// Accepts every file on systems without Unix permissions.
#[cfg(not(unix))]
fn check_mode(_: &Path, _: &std::fs::Metadata) -> Result<(), SecretError> {
    Ok(())
}

fn read_hex(text: &str) -> Option<[u8; SECRET_BYTES]> {
    let digits = text.as_bytes();
    if digits.len() != 2 * SECRET_BYTES {
        return None;
    }
    let mut bytes = [0; SECRET_BYTES];
    for (byte, pair) in bytes.iter_mut().zip(digits.chunks_exact(2)) {
        let [high, low] = [pair[0], pair[1]].map(|digit| char::from(digit).to_digit(16));
        *byte = (high? << 4 | low?) as u8;
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hexadecimal_round_trips() {
        let bytes: [u8; SECRET_BYTES] = std::array::from_fn(|i| i as u8 * 8);
        let hex = Secret::from_bytes(bytes).to_hex();
        assert!(hex.starts_with("0008101820"), "{hex}");
        for text in [
            hex.clone(),
            hex.to_uppercase(),
            format!(" \t{hex}\r\n"),
            format!("\u{feff}{hex}  \r\n\r\n"),
        ] {
            assert_eq!(Secret::parse(&text).unwrap().as_bytes(), &bytes);
        }
    }

    #[test]
    fn invalid_secrets_are_rejected() {
        let hex = "ab".repeat(SECRET_BYTES);
        for text in ["", &hex[1..], &format!("{hex}a"), &hex.replacen('a', "g", 1)] {
            assert!(Secret::parse(text).is_err(), "{text}");
        }
        // These texts have the correct length: each letter with an accent has two bytes.
        for text in
            [hex.replacen('a', "+", 1), hex.replacen("ab", "ä", 1), hex.replacen("ab", "é", 2)]
        {
            assert!(Secret::parse(&text).is_err(), "{text}");
        }
    }

    #[test]
    fn file_has_two_valid_secrets_and_a_retired_one_at_most() {
        let [a, b, c] = [1, 2, 3].map(|byte| Secret::from_bytes([byte; SECRET_BYTES]).to_hex());
        let secret =
            Secret::parse_lines(&format!("{a}\r\nretired {b}\r\n\r\n\u{feff}{c}")).unwrap();
        assert!(secret.valid().map(|key| key[0]).eq([1, 3]));
        assert!(secret.all().map(|key| key[0]).eq([1, 3, 2]));
        for text in [
            format!("retired {a}"),
            format!("{a}\nretired"),
            format!("{a}\n{b}\n{c}"),
            format!("{a}\nretired {b}\nretired {c}"),
            format!("{a}\n# {b}"),
        ] {
            assert!(Secret::parse_lines(&text).is_none(), "{text}");
        }
    }

    #[test]
    fn debug_output_does_not_contain_the_secret() {
        let secret = Secret::from_bytes([0xab; SECRET_BYTES]);
        let output = format!("{secret:?}");
        assert!(!output.contains("ab") && !output.contains("171"), "{output}");
    }
}
