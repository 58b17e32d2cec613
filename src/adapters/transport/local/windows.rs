//! Stands in for a Unix socket on Windows: a port on the loopback, and a file with its number and secret.
//!
//! Only the listener's user can read the file. The handshake proves the secret in both directions, so
//! other users can neither connect, nor pose as the listener after it has ended.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::net::Ipv4Addr;
use std::os::windows::ffi::OsStrExt as _;
use std::os::windows::fs::OpenOptionsExt as _;
use std::os::windows::io::{FromRawHandle as _, OwnedHandle};
use std::path::Path;
use std::ptr::null_mut;

use tokio::net::{TcpListener, TcpSocket, TcpStream};
use windows_sys::Win32::Foundation::{
    ERROR_SHARING_VIOLATION, GENERIC_WRITE, INVALID_HANDLE_VALUE,
};
use windows_sys::Win32::Security as security;
use windows_sys::Win32::Storage::FileSystem::{
    CREATE_NEW, CreateFileW, FILE_ALL_ACCESS, FILE_FLAG_DELETE_ON_CLOSE, FILE_SHARE_DELETE,
    FILE_SHARE_READ,
};
use windows_sys::Win32::System::Threading::{GetCurrentProcess, OpenProcessToken};

use super::{Secret, Stream};
use crate::core::types::limits::CONNECTIONS_MAX;

const SHARE_ALL_BUT_WRITING: u32 = FILE_SHARE_READ | FILE_SHARE_DELETE;

/// Listening port. The system removes its file when it is dropped, or its process is killed.
pub(crate) struct Listener {
    _file: File,
    listener: TcpListener,
    secret: Secret,
}

impl Listener {
    pub(crate) fn bind(path: &Path, _: &Path) -> io::Result<Self> {
        let mut key = [0; _];
        getrandom::fill(&mut key).map_err(|error| io::Error::other(error.to_string()))?;
        let (socket, secret) = (TcpSocket::new_v4()?, Secret::from_bytes(key));
        socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
        let listener = socket.listen(CONNECTIONS_MAX as u32)?;
        let line = format!("{} {}", listener.local_addr()?.port(), secret.to_hex());
        let mut file = replace(path)?;
        file.write_all(line.as_bytes())?;
        Ok(Self { _file: file, listener, secret })
    }

    pub(crate) async fn accept(&self) -> io::Result<Stream> {
        let (stream, _) = self.listener.accept().await?;
        stream.set_nodelay(true)?;
        Ok((stream, self.secret.clone()))
    }
}

/// Returns true if a process listens at the path, and this one may connect.
pub(crate) fn is_listening(path: &Path) -> bool {
    read(path).is_ok()
}

pub(super) async fn dial(path: &Path) -> io::Result<Stream> {
    let (port, secret) = read(path)?;
    let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
    stream.set_nodelay(true)?;
    Ok((stream, secret))
}

/// Returns the port and the secret of the listener that has this file open.
fn read(path: &Path) -> io::Result<(u16, Secret)> {
    let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
    // A file without a writer is left from a power failure, or is a copy that leads to another folder's node.
    match File::options().read(true).share_mode(SHARE_ALL_BUT_WRITING).open(path) {
        Err(error) if error.raw_os_error() == Some(ERROR_SHARING_VIOLATION as i32) => {}
        Err(error) => return Err(error),
        Ok(_) => return Err(refused()),
    }
    let line = io::read_to_string(File::open(path)?.take(128))?;
    let (port, secret) = line.split_once(' ').ok_or_else(refused)?;
    port.parse().ok().zip(Secret::parse(secret).ok()).ok_or_else(refused)
}

/// Creates the file in place of an earlier one, whose name stays taken while a client reads it.
fn replace(path: &Path) -> io::Result<File> {
    // Windows accepts a long path only in this form.
    let folder = path.parent().unwrap_or(path).canonicalize()?;
    let path = folder.join(path.file_name().unwrap_or_default());
    for _ in 0..50 {
        _ = fs::remove_file(&path);
        if let Ok(file) = create_private(&path) {
            return Ok(file);
        }
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
    create_private(&path)
}

/// Creates a temporary file for the user of this process alone, whatever its folder allows.
#[expect(unsafe_code, reason = "the standard library has no access control lists")]
fn create_private(path: &Path) -> io::Result<File> {
    const DESCRIPTOR_REVISION: u32 = 1;
    let check = |result| if result == 0 { Err(io::Error::last_os_error()) } else { Ok(()) };
    let path: Vec<u16> = path.as_os_str().encode_wide().chain([0]).collect();
    // Each holds a header and the id of one user, which has up to 68 bytes.
    let (mut user, mut list) = ([0_u64; 16], [0_u64; 16]);
    let size = size_of_val(&list) as u32;
    let mut descriptor = security::SECURITY_DESCRIPTOR::default();
    let (user, list) = (user.as_mut_ptr(), list.as_mut_ptr().cast());
    let (descriptor, mut token) = ((&raw mut descriptor).cast(), null_mut());
    let attributes = security::SECURITY_ATTRIBUTES {
        nLength: size_of::<security::SECURITY_ATTRIBUTES>() as u32,
        lpSecurityDescriptor: descriptor,
        bInheritHandle: 0,
    };
    // SAFETY: the buffers are aligned, have the stated size and outlive the calls. The path ends with a
    // zero, and nothing else owns the new handles.
    unsafe {
        check(OpenProcessToken(GetCurrentProcess(), security::TOKEN_QUERY, &raw mut token))?;
        let _token = OwnedHandle::from_raw_handle(token);
        check(security::GetTokenInformation(
            token,
            security::TokenUser,
            user.cast(),
            size,
            &mut 0,
        ))?;
        let user = (*user.cast::<security::TOKEN_USER>()).User.Sid;
        check(security::InitializeAcl(list, size, security::ACL_REVISION))?;
        check(security::AddAccessAllowedAce(list, security::ACL_REVISION, FILE_ALL_ACCESS, user))?;
        check(security::InitializeSecurityDescriptor(descriptor, DESCRIPTOR_REVISION))?;
        check(security::SetSecurityDescriptorOwner(descriptor, user, 0))?;
        check(security::SetSecurityDescriptorDacl(descriptor, 1, list, 0))?;
        let no_inheritance = security::SE_DACL_PROTECTED;
        check(security::SetSecurityDescriptorControl(descriptor, no_inheritance, no_inheritance))?;
        match CreateFileW(
            path.as_ptr(),
            GENERIC_WRITE,
            SHARE_ALL_BUT_WRITING,
            &raw const attributes,
            CREATE_NEW,
            FILE_FLAG_DELETE_ON_CLOSE,
            null_mut(),
        ) {
            INVALID_HANDLE_VALUE => Err(io::Error::last_os_error()),
            file => Ok(File::from_raw_handle(file)),
        }
    }
}
