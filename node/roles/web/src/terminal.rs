//! The pseudo-terminal of `ctl run`.

use std::ffi::OsString;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use rung_proto::run::WindowSize;
use rustix::pty::{self, OpenptFlags};
use rustix::termios::{self, Winsize};
use tokio::net::unix::pipe;

/// The node's end of a pseudo-terminal.
pub(crate) struct Terminal {
    pub window: Window,
    pub input: pipe::Sender,
    /// Fails once no process has the terminal open.
    pub output: pipe::Receiver,
}

pub(crate) struct Window(OwnedFd);

impl Terminal {
    /// Also returns the path of the process's end.
    pub fn open(size: WindowSize) -> io::Result<(Self, PathBuf)> {
        let master = pty::openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC)?;
        pty::unlockpt(&master)?;
        rustix::io::ioctl_fionbio(&master, true)?;
        let path = OsString::from_vec(pty::ptsname(&master, Vec::new())?.into_bytes());
        let input = pipe::Sender::from_owned_fd_unchecked(master.try_clone()?)?;
        let output = pipe::Receiver::from_owned_fd_unchecked(master.try_clone()?)?;
        let window = Window(master);
        window.resize(size)?;
        Ok((Self { window, input, output }, path.into()))
    }
}

impl Window {
    pub fn resize(&self, size: WindowSize) -> io::Result<()> {
        let size = Winsize { ws_row: size.rows, ws_col: size.columns, ws_xpixel: 0, ws_ypixel: 0 };
        Ok(termios::tcsetwinsize(&self.0, size)?)
    }
}
