//! The operating system of the simulated computers: processes, files, local sockets and clocks.

use std::any::Any;
use std::collections::BTreeMap;
use std::io::{ErrorKind, Result};
use std::net::IpAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use madsim::runtime::Handle;
use madsim::task::NodeId as ProcessId;
use plimsoll::node::NodeOptions;
use plimsoll::system::{Descriptor, System};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::files::Files;
use crate::production::hosts::secret;
use crate::production::proxy::Proxy;
use crate::production::runtime::now;

/// The computer without a node. Its programs have the role `client`.
pub(super) const REMOTE: u8 = 3;
/// Difference between the wall clocks of one computer and the next.
const CLOCK_SKEW: Duration = Duration::from_millis(60);

type PrepareNode = Box<dyn Fn(u8, &mut NodeOptions) + Send + Sync>;

channels::task_local! {
    /// Receives the steps that the engine takes within the call of a task.
    pub(super) static TRACE: Box<dyn Fn(&str) + Send>;
}

pub(super) struct Computers {
    pub proxy: Proxy,
    pub prepare_node: OnceLock<PrepareNode>,
    files: Vec<Files>,
    kernel: Mutex<Kernel>,
}

#[derive(Default)]
pub(super) struct Kernel {
    /// Computer and number of each process that has ever run.
    processes: BTreeMap<ProcessId, (u8, u16)>,
    /// Time at which each process has ended since the last loss of power, by its number.
    pub ends: BTreeMap<i32, Duration>,
    /// Each computer has one data folder, and so one socket. The number tells it from earlier ones.
    sockets: BTreeMap<u8, (u64, UnboundedSender<TcpStream>)>,
    /// All computers sleep together. For its peers, one that sleeps alone is paused.
    pub slept: Duration,
    /// Time by which all wall clocks were set forward.
    pub clock_step: Duration,
    /// The only computer whose wall clock is ever wrong, and how far it is ahead now.
    pub wrong_clock: Option<(u8, Duration)>,
}

impl Computers {
    pub fn new() -> Result<Self> {
        let files = Vec::from_iter((0..=REMOTE).map(|_| Files::new()));
        for files in &files {
            files.open("/")?.create_at("secret", false)?;
            files.open("/secret")?.write_at(0, secret().to_hex().as_bytes())?;
        }
        Ok(Self {
            proxy: Proxy::default(),
            prepare_node: OnceLock::new(),
            files,
            kernel: Mutex::default(),
        })
    }

    pub fn kernel(&self) -> MutexGuard<'_, Kernel> {
        self.kernel.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn files(&self, computer: u8) -> &Files {
        &self.files[usize::from(computer)]
    }

    /// Returns the true time since the start of the run, with all sleep, in milliseconds.
    pub fn true_ms(&self) -> u64 {
        (now() + self.kernel().slept).as_millis() as u64
    }

    /// Returns how far a fault has set the wall clock of a computer ahead.
    pub fn clock_error(&self, computer: u8) -> Duration {
        self.kernel().wrong_clock.filter(|it| it.0 == computer).unwrap_or_default().1
    }

    pub fn create_process(&self, computer: u8) -> ProcessId {
        let number = self.kernel().processes.len() as u16 + 1;
        let process = Handle::current().create_node().ip(ip_address(computer, number)).build().id();
        self.kernel().processes.insert(process, (computer, number));
        process
    }

    pub fn computer_of(&self, process: ProcessId) -> Option<u8> {
        self.kernel().processes.get(&process).map(|it| it.0)
    }

    /// Returns a number that changes with each start of a node, or None while none serves.
    pub fn node_number(&self, computer: u8) -> Option<u64> {
        self.kernel().sockets.get(&computer).filter(|it| !it.1.is_closed()).map(|it| it.0)
    }

    /// Ends a process, and returns true if it had open files.
    pub fn kill(&self, process: ProcessId) -> bool {
        // Otherwise madsim would drop the tasks of a paused process here, in the caller's process.
        Handle::current().resume(process);
        Handle::current().kill(process);
        let number = self.kernel().processes[&process].1;
        self.kernel().ends.insert(number.into(), now());
        self.computer_of(process).is_some_and(|it| self.files(it).lock().close_all(process))
    }

    fn caller(&self) -> (u8, u16) {
        self.kernel().processes.get(&madsim::plugin::node()).copied().unwrap_or_default()
    }
}

/// madsim needs an address for each process. The proxy knows the computer by the last byte.
fn ip_address(computer: u8, process_number: u16) -> IpAddr {
    let [high, low] = process_number.to_be_bytes();
    [10, 1 + high, low, 1 + computer].into()
}

impl System for Computers {
    fn process_id(&self) -> u32 {
        self.caller().1.into()
    }

    fn has_ended(&self, process_id: i32) -> bool {
        self.kernel().ends.contains_key(&process_id)
    }

    fn client_of(&self, stream: &TcpStream) -> i32 {
        match stream.local_addr().map(|it| it.ip()) {
            Ok(IpAddr::V4(ip)) => i32::from(ip.to_bits() as u16),
            _ => -1,
        }
    }

    fn slept(&self) -> Duration {
        self.kernel().slept
    }

    fn wall_clock_lead(&self) -> Duration {
        let (computer, _) = self.caller();
        let (error, kernel) = (self.clock_error(computer), self.kernel());
        kernel.slept + kernel.clock_step + error + CLOCK_SKEW * computer.into()
    }

    fn open(&self, path: &Path) -> Result<Box<dyn Descriptor>> {
        self.files(self.caller().0).open(path)
    }

    fn listen(&self, _: &Path) -> UnboundedReceiver<TcpStream> {
        let ((computer, number), (sender, receiver)) = (self.caller(), unbounded_channel());
        self.kernel().sockets.insert(computer, (now().as_nanos() as u64, sender));
        // The same process opens the ports of the computer.
        self.proxy.redirect(computer, ip_address(computer, number));
        receiver
    }

    fn dial(
        &self,
        socket: &Path,
    ) -> Result<Pin<Box<dyn Future<Output = Result<TcpStream>> + Send>>> {
        self.open(socket.parent().unwrap_or(socket))?;
        let (computer, number) = self.caller();
        let [high, low] = number.to_be_bytes();
        let backlog = self.kernel().sockets.get(&computer).filter(|it| !it.1.is_closed()).cloned();
        let (_, backlog) = backlog.ok_or(ErrorKind::ConnectionRefused)?;
        Ok(Box::pin(async move {
            let pair = TcpListener::bind((IpAddr::from([127, 1, high, low]), 0)).await?;
            let stream = TcpStream::connect(pair.local_addr()?).await?;
            backlog.send(pair.accept().await?.0).map_err(|_| ErrorKind::ConnectionRefused)?;
            Ok(stream)
        }))
    }

    fn trace(&self, step: &str) {
        _ = TRACE.try_with(|trace| trace(step));
    }

    fn prepare_node(&self, options: &mut dyn Any) {
        let prepare = self.prepare_node.get().expect("the run has begun");
        prepare(self.caller().0, options.downcast_mut().expect("these are the options of a node"));
    }
}
