//! Helpers of this test program: generated histories, models and runs of the storage.

pub mod brute;
pub mod damage;
pub mod histories;
pub mod machine;
pub mod searches;
pub mod storage_runs;
pub mod tiny;
#[cfg(feature = "store")]
pub mod verdicts;
