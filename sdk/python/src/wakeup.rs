//! A connected pair of sockets, with which one side wakes the other. Python can watch a socket on every platform.

use std::io;
#[cfg(windows)]
pub use std::net::TcpStream as Socket;
#[cfg(unix)]
pub use std::os::unix::net::UnixStream as Socket;

#[cfg(windows)]
pub use tokio::net::TcpStream as AsyncSocket;
#[cfg(unix)]
pub use tokio::net::UnixStream as AsyncSocket;

/// Returns two connected, non-blocking sockets.
pub fn pair() -> io::Result<(Socket, Socket)> {
    #[cfg(unix)]
    let (writer, reader) = Socket::pair()?;
    #[cfg(windows)]
    let (writer, reader) = {
        let listener = std::net::TcpListener::bind((std::net::Ipv4Addr::LOCALHOST, 0))?;
        let writer = Socket::connect(listener.local_addr()?)?;
        writer.set_nodelay(true)?;
        let (reader, peer) = listener.accept()?;
        if peer != writer.local_addr()? {
            return Err(io::Error::other("another process connected to the wakeup socket"));
        }
        (writer, reader)
    };
    writer.set_nonblocking(true)?;
    reader.set_nonblocking(true)?;
    Ok((writer, reader))
}

/// The number by which Python refers to the socket.
#[cfg(unix)]
pub fn fileno(socket: &Socket) -> i64 {
    std::os::fd::AsRawFd::as_raw_fd(socket).into()
}

/// The number by which Python refers to the socket.
#[cfg(windows)]
pub fn fileno(socket: &Socket) -> i64 {
    std::os::windows::io::AsRawSocket::as_raw_socket(socket) as i64
}
