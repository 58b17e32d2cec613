//! How much memory and disk this process may use. Systems other than Unix report neither.

#![allow(unsafe_code, reason = "the standard library lacks these calls")]
#![allow(clippy::useless_conversion, reason = "the widths of the numbers depend on the system")]

use std::fs;
use std::path::Path;

/// Returns the free space of a folder's file system plus the size of its files, in bytes.
pub(crate) fn room(folder: &Path) -> Option<u64> {
    // Another thread may write or remove a file meanwhile, so it is counted in either place.
    let free_before = free_bytes(folder)?;
    let sizes =
        fs::read_dir(folder).ok()?.filter_map(|entry| Some(entry.ok()?.metadata().ok()?.len()));
    Some(sizes.sum::<u64>().saturating_add(free_before.max(free_bytes(folder)?)))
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

#[cfg(all(test, feature = "node"))]
mod tests {
    use super::*;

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
