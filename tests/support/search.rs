//! Searches in two sizes: a short one for `cargo test`, and a long one for `.ci/deep`.

/// Declares the tests `NAME::short` and `NAME::long_search`, which call the function `NAME` with
/// their size.
macro_rules! search {
    ($name:ident, $short:expr, $long:expr) => {
        mod $name {
            use super::*;

            #[test]
            fn short() {
                $name($short);
            }

            #[test]
            #[ignore = "long search"]
            fn long_search() {
                $name($long);
            }
        }
    };
}

pub(crate) use search;
