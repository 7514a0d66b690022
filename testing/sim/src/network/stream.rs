//! One connection: its two endpoints and the packets in flight.

use std::{collections::VecDeque, net::SocketAddrV4};

use libc::c_int;

use super::Fd;
use crate::system::HostId;

/// Maximum bytes in flight or unread, per direction.
pub(super) const WINDOW_SIZE: usize = 256 << 10;

/// The connecting or the accepting side.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Side {
    Connector,
    Acceptor,
}

pub(super) const SIDES: [Side; 2] = [Side::Connector, Side::Acceptor];

impl Side {
    pub fn other(self) -> Self {
        match self {
            Self::Connector => Self::Acceptor,
            Self::Acceptor => Self::Connector,
        }
    }
}

pub(super) enum Packet {
    Open,
    Accepted,
    Data(Vec<u8>),
    End,
    Reset,
}

impl Packet {
    pub fn bytes(&self) -> &[u8] {
        if let Self::Data(bytes) = self { bytes } else { &[] }
    }

    pub fn size(&self) -> usize {
        self.bytes().len()
    }

    /// The variant number, for the trace.
    pub fn kind(&self) -> u64 {
        match self {
            Self::Open => 0,
            Self::Accepted => 1,
            Self::Data(_) => 2,
            Self::End => 3,
            Self::Reset => 4,
        }
    }
}

/// Packets in flight in one direction, in order.
#[derive(Default)]
pub(super) struct Pipe {
    /// Packets with their arrival times in ns.
    pub packets: VecDeque<(u64, Packet)>,
    /// Total data bytes of the packets.
    pub size: usize,
    /// The first packet is in the arrival queue.
    pub is_scheduled: bool,
    /// The next retransmission delay.
    pub retry_ns: u64,
    pub not_before_ns: u64,
}

impl Pipe {
    pub fn clear(&mut self) {
        self.packets.clear();
        self.size = 0;
    }
}

pub(super) struct Endpoint {
    pub host: HostId,
    pub address: SocketAddrV4,
    pub fd: Option<Fd>,
    /// A process owns this endpoint or will accept it.
    pub is_owned: bool,
    /// Connected.
    pub is_open: bool,
    pub error: Option<c_int>,
    /// The peer has shut down writing.
    pub peer_ended: bool,
    /// This endpoint has shut down writing.
    pub has_ended: bool,
    /// A write found the window full.
    pub is_write_blocked: bool,
    inbox: VecDeque<Vec<u8>>,
    /// Bytes already read from the first chunk.
    read: usize,
    pub inbox_size: usize,
}

impl Endpoint {
    pub fn new(host: HostId, address: SocketAddrV4) -> Self {
        Self {
            host,
            address,
            fd: None,
            is_owned: false,
            is_open: false,
            error: None,
            peer_ended: false,
            has_ended: false,
            is_write_blocked: false,
            inbox: VecDeque::new(),
            read: 0,
            inbox_size: 0,
        }
    }

    /// Marks the endpoint as closed by its process.
    pub fn abandon(&mut self) {
        (self.fd, self.is_owned, self.has_ended) = (None, false, true);
        self.inbox.clear();
        (self.read, self.inbox_size) = (0, 0);
    }

    /// Whether the endpoint is closed for good.
    pub fn is_over(&self) -> bool {
        !self.is_owned && self.has_ended
    }

    pub fn push_inbox(&mut self, bytes: Vec<u8>) {
        self.inbox_size += bytes.len();
        self.inbox.push_back(bytes);
    }

    /// Copies received bytes into `buffer` and returns their number.
    pub fn read_inbox(&mut self, buffer: &mut [u8], peeks: bool) -> usize {
        let mut copied = 0;
        let mut skip = self.read;
        for part in &self.inbox {
            let count = (part.len() - skip).min(buffer.len() - copied);
            buffer[copied..copied + count].copy_from_slice(&part[skip..skip + count]);
            copied += count;
            skip = 0;
        }
        if !peeks {
            self.inbox_size -= copied;
            self.read += copied;
            while self.inbox.front().is_some_and(|part| part.len() <= self.read) {
                self.read -= self.inbox.pop_front().map_or(0, |part| part.len());
            }
        }
        copied
    }
}

pub(super) struct Connection {
    ends: [Endpoint; 2],
    pipes: [Pipe; 2],
}

impl Connection {
    pub fn new(connector: Endpoint, acceptor: Endpoint) -> Self {
        Self { ends: [connector, acceptor], pipes: [Pipe::default(), Pipe::default()] }
    }

    pub fn end(&self, side: Side) -> &Endpoint {
        &self.ends[side as usize]
    }

    pub fn end_mut(&mut self, side: Side) -> &mut Endpoint {
        &mut self.ends[side as usize]
    }

    /// The pipe from this side to the other.
    pub fn pipe(&self, side: Side) -> &Pipe {
        &self.pipes[side as usize]
    }

    pub fn pipe_mut(&mut self, side: Side) -> &mut Pipe {
        &mut self.pipes[side as usize]
    }
}
