//! Claims on PulseAudio. cpal cannot label a stream, so a claim is a connection that is named after the output.

use std::{
    ffi::CString,
    io::BufReader,
    os::{fd::OwnedFd, unix::net::UnixStream},
};

use pulseaudio::protocol::{
    self, AuthParams, AuthReply, ClientInfoList, Command, CommandReply, MAX_VERSION, Prop, Props, ProtocolError,
    SetClientNameReply,
};

use crate::card::START_TIMEOUT;

pub(super) fn claim(name: &str) -> Result<OwnedFd, String> {
    let connection = Connection::open(CString::new(name).map_err(describe)?).map_err(describe)?;
    Ok(connection.socket.into_inner().into())
}

pub(super) fn is_claimed(name: &str) -> Result<bool, String> {
    let mut connection = Connection::open(c"ArqonBus silence hook".into()).map_err(describe)?;
    let clients: ClientInfoList = connection.request(&Command::GetClientInfoList).map_err(describe)?;
    Ok(clients.iter().any(|client| client.name.as_bytes() == name.as_bytes()))
}

fn describe(error: impl std::fmt::Display) -> String {
    format!("a request to PulseAudio failed: {error}")
}

/// Unlike the library's own client, this has timeouts and closes when it is dropped.
struct Connection {
    socket: BufReader<UnixStream>,
    version: u16,
}

impl Connection {
    fn open(name: CString) -> Result<Self, ProtocolError> {
        let path = pulseaudio::socket_path_from_env().ok_or_else(|| std::io::Error::other("its socket is missing"))?;
        let socket = UnixStream::connect(path)?;
        socket.set_read_timeout(Some(START_TIMEOUT))?;
        socket.set_write_timeout(Some(START_TIMEOUT))?;
        let mut connection = Self { socket: BufReader::new(socket), version: MAX_VERSION };

        let cookie = pulseaudio::cookie_path_from_env().and_then(|path| std::fs::read(path).ok()).unwrap_or_default();
        let auth = AuthParams { version: MAX_VERSION, supports_shm: false, supports_memfd: false, cookie };
        connection.version = connection.request::<AuthReply>(&Command::Auth(auth))?.version.min(MAX_VERSION);

        let mut properties = Props::new();
        properties.set(Prop::ApplicationName, name);
        connection.request::<SetClientNameReply>(&Command::SetClientName(properties))?;
        Ok(connection)
    }

    fn request<T: CommandReply>(&mut self, command: &Command) -> Result<T, ProtocolError> {
        protocol::write_command_message(self.socket.get_mut(), 0, command, self.version)?;
        protocol::read_reply_message(&mut self.socket, self.version).map(|(_, reply)| reply)
    }
}
