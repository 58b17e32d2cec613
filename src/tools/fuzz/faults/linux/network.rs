//! A network in which each server has a namespace of its own, and this process is their router.
//!
//! All of it lies in a new user namespace. That takes no privilege, gives none over the host's
//! network, and ends with the last process in it.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;

use rustix::process::{Pid, Signal, getegid, geteuid, kill_process};
use rustix::thread::{self, CapabilitySet, LinkNameSpaceType};

use super::{kernel, on_new_thread};
use crate::tools::fuzz::faults::host_of;
use crate::tools::fuzz::totals::lock;

#[derive(Debug)]
pub struct Network {
    namespaces: Vec<File>,
    /// The server that is cut off, if any.
    isolated: Mutex<Option<usize>>,
}

impl Network {
    /// Moves this process, which must have only one thread, into a new network for good.
    pub fn enter(servers: usize) -> io::Result<Self> {
        // The user stays the same, because some servers refuse to run as root.
        let (user, group) = (geteuid().as_raw(), getegid().as_raw());
        let enter = || {
            kernel::enter_new_user_namespace()?;
            fs::write("/proc/self/setgroups", "deny")?;
            fs::write("/proc/self/uid_map", format!("{user} {user} 1"))?;
            fs::write("/proc/self/gid_map", format!("{group} {group} 1"))?;
            kernel::enter_new_network_namespace()?;
            fs::write("/proc/sys/net/ipv4/ip_forward", "1")
        };
        enter().map_err(|error| {
            io::Error::other(format!(
                "this system allows no user namespace with a network ({error}). On Ubuntu, set the \
                 sysctl kernel.apparmor_restrict_unprivileged_userns to 0; a container needs --privileged"
            ))
        })?;
        ip("link set lo up\n")?;
        let namespaces = (0..servers).map(add_server).collect::<io::Result<_>>()?;
        Ok(Self { namespaces, isolated: Mutex::default() })
    }

    /// Runs a function, whose new processes get the address of a server.
    pub fn launch<T: Send>(
        &self,
        server: usize,
        start: impl FnOnce() -> io::Result<T> + Send,
    ) -> io::Result<T> {
        on_new_thread(|| {
            let namespace = self.namespaces[server].as_fd();
            thread::move_into_link_name_space(namespace, Some(LinkNameSpaceType::Network))?;
            start()
        })
    }

    /// Drops the packets between one server and the others, or with None, no packets.
    pub fn isolate(&self, server: Option<usize>) -> io::Result<()> {
        let mut rules = String::new();
        let before = std::mem::replace(&mut *lock(&self.isolated), server);
        for (verb, server) in [("del", before), ("add", server)] {
            let Some(one) = server.map(host_of) else { continue };
            for other in (0..self.namespaces.len()).map(host_of).filter(|other| *other != one) {
                rules += &format!("rule {verb} from {one} to {other} blackhole\n");
                rules += &format!("rule {verb} from {other} to {one} blackhole\n");
            }
        }
        ip(&rules)
    }

    /// Kills all processes at the address of a server, such as a daemon that its command has left.
    pub fn kill_all(&self, server: usize) {
        let Ok(namespace) = self.namespaces[server].metadata() else { return };
        for process in fs::read_dir("/proc").into_iter().flatten().flatten() {
            if let Ok(id) = process.file_name().to_string_lossy().parse::<u32>()
                && fs::metadata(process.path().join("ns/net"))
                    .is_ok_and(|it| it.ino() == namespace.ino())
                && let Some(id) = Pid::from_raw(id.cast_signed())
            {
                _ = kill_process(id, Signal::KILL);
            }
        }
    }
}

/// Creates the namespace of a server, with a link to the router.
fn add_server(index: usize) -> io::Result<File> {
    let (host, process) = (host_of(index), std::process::id());
    let router = std::net::Ipv4Addr::from_bits(host.to_bits() - 1);
    let namespace = on_new_thread(|| {
        kernel::enter_new_network_namespace()?;
        fs::write("/proc/sys/net/ipv4/ip_unprivileged_port_start", "0")?;
        // A connection may otherwise stay silent after a cut for as long as the cut has lasted.
        // The limit exists since Linux 6.15; more attempts make up for the shorter pauses.
        if fs::write("/proc/sys/net/ipv4/tcp_rto_max_ms", "1000").is_ok() {
            fs::write("/proc/sys/net/ipv4/tcp_retries2", "255")?;
        }
        ip(&format!(
            "link add eth0 type veth peer name server{index} netns {process}
             address add {host}/24 dev eth0
             link set lo up
             link set eth0 up
             route add default via {router}\n"
        ))?;
        File::open("/proc/thread-self/ns/net")
    })?;
    ip(&format!("address add {router}/24 dev server{index}\nlink set server{index} up\n"))?;
    Ok(namespace)
}

/// Runs commands of `ip` in the network namespace of this thread.
fn ip(commands: &str) -> io::Result<()> {
    use std::os::unix::process::CommandExt as _;
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).chain(["/usr/sbin", "/sbin"].map(PathBuf::from));
    let program = folders.map(|folder| folder.join("ip")).find(|it| Path::is_file(it));
    let program =
        program.ok_or_else(|| io::Error::other("the program ip is missing; install iproute2"))?;
    let output = on_new_thread(|| {
        // A program of a user other than root starts without the capabilities of its parent.
        let mut sets = thread::capabilities(None)?;
        sets.inheritable |= CapabilitySet::NET_ADMIN;
        thread::set_capabilities(None, sets)?;
        thread::configure_capability_in_ambient_set(CapabilitySet::NET_ADMIN, true)?;
        let mut ip = Command::new(program);
        ip.args(["-batch", "-"]).process_group(0).stdin(Stdio::piped()).stderr(Stdio::piped());
        let mut ip = ip.spawn()?;
        ip.stdin.take().expect("the input is a pipe").write_all(commands.as_bytes())?;
        ip.wait_with_output()
    })?;
    match output.status.success() {
        true => Ok(()),
        false => Err(io::Error::other(format!(
            "ip: {}; the kernel needs veth and policy routing",
            String::from_utf8_lossy(&output.stderr).trim()
        ))),
    }
}
