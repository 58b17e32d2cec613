//! How much memory and disk this process may use. Systems other than Unix report neither.

#![allow(unsafe_code, reason = "the standard library lacks these calls")]
#![allow(clippy::useless_conversion, reason = "the widths of the numbers depend on the system")]

use std::fs;
use std::path::Path;

/// Most readings for one measurement. The files may never rest, because a large snapshot takes seconds.
const READINGS_MAX: usize = 8;

/// Returns the free space of a folder's file system plus the size of its files, in bytes.
pub(crate) fn room(folder: &Path) -> Option<u64> {
    let file_bytes = || {
        let entries = fs::read_dir(folder).ok()?;
        Some(entries.filter_map(|entry| Some(entry.ok()?.metadata().ok()?.len())).sum())
    };
    measure_room(file_bytes, || free_bytes(folder))
}

/// Adds the size of the files to the free space, while another thread may write or remove files.
///
/// No call returns both numbers. Bytes that are written between two calls would count twice, and
/// the node would admit more data than its snapshots have room for. So each reading of the free
/// space stands between two readings of the files, and the one with the least change counts.
fn measure_room(
    file_bytes: impl Fn() -> Option<u64>,
    free_bytes: impl Fn() -> Option<u64>,
) -> Option<u64> {
    let mut room = None;
    let mut least_change = u64::MAX;
    let mut files_before = file_bytes()?;
    for _ in 0..READINGS_MAX {
        let free = free_bytes()?;
        let files_after = file_bytes()?;
        let change = files_before.abs_diff(files_after);
        if change < least_change {
            least_change = change;
            // Too much room could let the node fill its disk, so the bytes in doubt are left out.
            room = Some(free.saturating_add(files_before.min(files_after)));
        }
        if change == 0 {
            break;
        }
        files_before = files_after;
    }
    room
}

pub(crate) fn free_bytes(folder: &Path) -> Option<u64> {
    cfg_if::cfg_if! {
        if #[cfg(unix)] {
            let path = std::ffi::CString::new(folder.as_os_str().as_encoded_bytes()).ok()?;
            // SAFETY: the path is a C string, and zeros are a valid `statvfs`.
            let (result, it, is_root) = unsafe {
                let mut it: libc::statvfs = std::mem::zeroed();
                (libc::statvfs(path.as_ptr(), &raw mut it), it, libc::geteuid() == 0)
            };
            // Root may be able to go on in the reserve. Some file systems report no sizes at all.
            let blocks = if is_root && it.f_bavail == 0 { it.f_bfree } else { it.f_bavail };
            (result == 0 && it.f_blocks > 0).then(|| u64::from(blocks).saturating_mul(u64::from(it.f_frsize)))
        } else {
            _ = folder;
            None
        }
    }
}

/// Returns the least of the RAM, the limits of the control groups, `ulimit -d` and `ulimit -v`, in bytes.
#[cfg(feature = "node")]
pub(crate) fn memory_bytes() -> Option<u64> {
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let limits = limit_of_groups(Path::new("/sys/fs/cgroup"), &groups).into_iter();
    #[cfg(unix)]
    let limits = {
        let own = [libc::RLIMIT_DATA, libc::RLIMIT_AS].map(|resource| {
            let mut limit = libc::rlimit { rlim_cur: libc::RLIM_INFINITY, rlim_max: 0 };
            // SAFETY: the pointer is valid.
            unsafe { libc::getrlimit(resource, &raw mut limit) };
            u64::try_from(limit.rlim_cur).ok()
        });
        // SAFETY: the call has no preconditions.
        let read = |name| u64::try_from(unsafe { libc::sysconf(name) }).ok();
        let ram = read(libc::_SC_PHYS_PAGES).zip(read(libc::_SC_PAGESIZE)).map(|it| it.0 * it.1);
        limits.chain(own.into_iter().flatten()).chain(ram)
    };
    limits.min()
}

/// Reads the limits of a process's control groups and of their parents, in both versions of Linux.
///
/// A container may see its own group as the root, under a path that does not exist there.
#[cfg(feature = "node")]
fn limit_of_groups(root: &Path, groups: &str) -> Option<u64> {
    let limits = groups.lines().filter_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
        let files: &[&str] = match controllers {
            // Above `memory.high`, a process is not killed, but slowed down until it stands still.
            "" => &["memory.max", "memory.high"],
            _ if controllers.split(',').any(|it| it == "memory") => &["memory.limit_in_bytes"],
            _ => return None,
        };
        let groups = Path::new(path).ancestors().map(|group| root.join(controllers).join(group));
        let paths = groups.flat_map(|group| files.iter().map(move |file| group.join(file)));
        paths.filter_map(|path| fs::read_to_string(path).ok()?.trim().parse().ok()).min()
    });
    limits.min()
}

#[cfg(test)]
#[cfg(feature = "node")]
mod tests {
    use std::cell::RefCell;

    use super::*;

    const DISK_BYTES: u64 = 1_000;

    /// Measures a disk whose files have these sizes at successive calls. The last size stays.
    fn room_while_files_have(sizes: &[u64]) -> u64 {
        let last = *sizes.last().unwrap();
        let sizes = RefCell::new(sizes.iter().copied());
        let next_size = || sizes.borrow_mut().next().unwrap_or(last);
        measure_room(|| Some(next_size()), || Some(DISK_BYTES - next_size())).unwrap()
    }

    #[test]
    fn room_is_exact_if_a_file_is_written_or_removed_between_any_two_calls() {
        for calls_before in 0..4 {
            for [old, new] in [[100, 400], [400, 100]] {
                let mut sizes = vec![old; calls_before];
                sizes.push(new);
                assert_eq!(room_while_files_have(&sizes), DISK_BYTES, "{sizes:?}");
            }
        }
    }

    #[test]
    fn room_is_slightly_too_small_while_a_file_keeps_growing() {
        // The file grows by one byte for each call, and by 300 during a pause of the measuring thread.
        for pause in 0..2 * READINGS_MAX as u64 {
            let size_at = |call: u64| if call > pause { call + 300 } else { call };
            let sizes: Vec<u64> = (0..100).map(size_at).collect();
            assert_eq!(room_while_files_have(&sizes), DISK_BYTES - 1, "pause at {pause}");
        }
    }

    #[test]
    fn parent_group_limits_the_memory() {
        let root = tempfile::tempdir().unwrap();
        let files = [
            ("a/b/memory.max", "max\n"),
            ("a/memory.max", "700\n"),
            ("a/memory.high", "800\n"),
            ("a/c/memory.high", "600\n"),
            ("memory/memory.limit_in_bytes", "500\n"),
        ];
        for (file, text) in files {
            fs::create_dir_all(root.path().join(file).parent().unwrap()).unwrap();
            fs::write(root.path().join(file), text).unwrap();
        }
        assert_eq!(limit_of_groups(root.path(), "0::/a/b\n"), Some(700));
        assert_eq!(limit_of_groups(root.path(), "0::/a/c/d\n"), Some(600));
        assert_eq!(limit_of_groups(root.path(), "3:cpu:/a\n4:memory:/docker/1\n"), Some(500));
        assert_eq!(limit_of_groups(root.path(), "0::/\n"), None);
    }
}
