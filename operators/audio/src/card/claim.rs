//! Shows other gateways that a pulse still has a PulseAudio output open.
//!
//! A gateway that freezes between its lease check and a write completes that write when it wakes. Its output is therefore
//! not silent until its stream has closed. cpal cannot label a stream, so a connection that is named after the output
//! stays open for as long. The server closes both if the process dies.

use std::{ffi::CString, io::BufReader, num::NonZeroU16, os::unix::net::UnixStream};

use pulseaudio::protocol::{
    self, AuthParams, AuthReply, ClientInfoList, Command, CommandReply, MAX_VERSION, Prop, Props, ProtocolError,
    SetClientNameReply,
};

use super::START_TIMEOUT;

/// A claim on an output, which lasts until it is dropped.
pub(super) struct Claim {
    _connection: Connection,
}

impl Claim {
    pub(super) fn new(sink: &str, channel: Option<NonZeroU16>) -> Result<Self, String> {
        let connection = Connection::open(claim_name(sink, channel)?).map_err(describe)?;
        Ok(Self { _connection: connection })
    }
}

/// Fails if any process has a claim on this output.
pub(super) fn check_unclaimed(sink: &str, channel: Option<NonZeroU16>) -> Result<(), String> {
    let name = claim_name(sink, channel)?;
    let mut connection = Connection::open(c"ArqonBus silence hook".into()).map_err(describe)?;
    let clients: ClientInfoList = connection.request(&Command::GetClientInfoList).map_err(describe)?;
    if clients.iter().any(|client| client.name == name) {
        return Err(format!("a gateway still has the output {sink:?} open; if it is frozen, resume or kill it"));
    }
    Ok(())
}

fn claim_name(sink: &str, channel: Option<NonZeroU16>) -> Result<CString, String> {
    let channels = channel.map_or_else(|| "all channels".to_owned(), |channel| format!("channel {channel}"));
    CString::new(format!("ArqonBus pulse on {sink}, {channels}")).map_err(describe)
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
