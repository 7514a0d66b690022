//! Frames: the unit of transport for clients and peers over TCP. On WebSocket, a frame is one binary message.
//!
//! ```text
//!     0  4  size of the rest of the frame, little-endian
//!     4  4  size of the header, little-endian
//!     8  h  header: protobuf `Frame` (clients) or `PeerFrame` (nodes)
//!   8+h  .  body: raw record batches, or nothing
//! ```

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;

use crate::{
    DecodeError, limits,
    wire::{Frame, FrameClient},
};

/// Bytes before the header.
const FRAME_PREFIX_SIZE: usize = 8;

/// Size of the whole frame that starts with `prefix` (at least 4 bytes), once known.
///
/// # Errors
/// A size over [`limits::FRAME_SIZE_MAX`] or too small to hold the header's size.
pub fn frame_size(prefix: &[u8]) -> Result<Option<usize>, DecodeError> {
    let Some(size) = prefix.first_chunk::<4>() else {
        return Ok(None);
    };
    let size = u32::from_le_bytes(*size) as usize + 4;
    if size > limits::FRAME_SIZE_MAX {
        return Err(DecodeError::TooLarge { field: "frame", size, limit: limits::FRAME_SIZE_MAX });
    }
    if size < FRAME_PREFIX_SIZE {
        return Err(DecodeError::Value { field: "frame size", value: size as u64 });
    }
    Ok(Some(size))
}

/// Prefix and header of a frame whose body has `body_size` bytes; the body follows as it is.
///
/// # Errors
/// A header or frame over its limit.
pub fn encode_frame(header: &impl Message, body_size: usize) -> Result<Bytes, DecodeError> {
    encode_frame_of(0, header, body_size)
}

/// Like [`encode_frame`], for a client on a multiplexed connection. 0 means the connection's own client.
///
/// # Errors
/// As [`encode_frame`].
pub fn encode_frame_of(client: u64, header: &impl Message, body_size: usize) -> Result<Bytes, DecodeError> {
    let client = FrameClient { client };
    let header_size = header.encoded_len() + client.encoded_len();
    if header_size > limits::FRAME_HEADER_SIZE_MAX {
        return Err(DecodeError::TooLarge {
            field: "frame header",
            size: header_size,
            limit: limits::FRAME_HEADER_SIZE_MAX,
        });
    }
    let size = FRAME_PREFIX_SIZE + header_size + body_size;
    if size > limits::FRAME_SIZE_MAX {
        return Err(DecodeError::TooLarge { field: "frame", size, limit: limits::FRAME_SIZE_MAX });
    }
    let mut out = BytesMut::with_capacity(FRAME_PREFIX_SIZE + header_size);
    out.put_u32_le((size - 4) as u32);
    out.put_u32_le(header_size as u32);
    header.encode(&mut out).expect("the buffer grows");
    client.encode(&mut out).expect("the buffer grows");
    Ok(out.freeze())
}

/// The client id in a complete frame; 0 if it has none.
///
/// # Errors
/// The header is truncated or is not valid protobuf.
pub fn frame_client(frame: &[u8]) -> Result<u64, DecodeError> {
    let header = frame.get(4..).and_then(|rest| rest.split_first_chunk::<4>());
    let header = header.and_then(|(size, rest)| rest.get(..u32::from_le_bytes(*size) as usize));
    let need = FRAME_PREFIX_SIZE;
    let header = header.ok_or(DecodeError::Truncated { what: "frame header", need, have: frame.len() })?;
    FrameClient::decode(header).map(|named| named.client).map_err(|_| DecodeError::Protobuf { what: "frame header" })
}

/// Splits one whole frame into its header and body.
///
/// # Errors
/// Sizes that do not add up to the bytes given, or a header that is not protobuf.
pub fn decode_frame<M: Message + Default>(mut frame: Bytes) -> Result<(M, Bytes), DecodeError> {
    let have = frame.len();
    if frame_size(&frame)? != Some(have) {
        return Err(DecodeError::Truncated { what: "frame", need: FRAME_PREFIX_SIZE, have });
    }
    frame.advance(4);
    let header_size = frame.get_u32_le() as usize;
    if header_size > limits::FRAME_HEADER_SIZE_MAX {
        return Err(DecodeError::TooLarge {
            field: "frame header",
            size: header_size,
            limit: limits::FRAME_HEADER_SIZE_MAX,
        });
    }
    if header_size > frame.len() {
        return Err(DecodeError::Truncated { what: "frame header", need: header_size, have: frame.len() });
    }
    let header = M::decode(frame.split_to(header_size)).map_err(|_| DecodeError::Protobuf { what: "frame header" })?;
    Ok((header, frame))
}

/// The codec of a client frame is large. Unlike the generic functions, these methods compile it only once.
impl Frame {
    /// See [`encode_frame_of`].
    ///
    /// # Errors
    /// As [`encode_frame`].
    pub fn to_wire(&self, client: u64, body_size: usize) -> Result<Bytes, DecodeError> {
        encode_frame_of(client, self, body_size)
    }

    /// See [`decode_frame`].
    ///
    /// # Errors
    /// As [`decode_frame`].
    pub fn from_wire(frame: Bytes) -> Result<(Self, Bytes), DecodeError> {
        decode_frame(frame)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{Frame, Ping, frame::Body};

    #[test]
    fn frame_round_trips_and_a_truncated_one_is_rejected() {
        let frame = Frame { request_id: 7, body: Some(Body::Ping(Ping {})) };
        let mut bytes = encode_frame(&frame, 3).unwrap().to_vec();
        bytes.extend_from_slice(b"abc");
        let whole = Bytes::from(bytes);
        assert_eq!(frame_size(&whole[..4]).unwrap(), Some(whole.len()));
        let (decoded, body) = decode_frame::<Frame>(whole.clone()).unwrap();
        assert_eq!((decoded, &body[..]), (frame, &b"abc"[..]));
        for end in 0..whole.len() {
            assert!(decode_frame::<Frame>(whole.slice(..end)).is_err(), "cut at {end}");
        }
    }

    #[test]
    fn client_id_does_not_change_the_rest_of_a_frame() {
        let frame = Frame { request_id: 7, body: Some(Body::Ping(Ping {})) };
        for client in [0, 1, u64::MAX] {
            let bytes = encode_frame_of(client, &frame, 0).unwrap();
            assert_eq!(frame_client(&bytes), Ok(client));
            assert_eq!(decode_frame::<Frame>(bytes.clone()), Ok((frame.clone(), Bytes::new())));
            assert!((0..8).all(|end| frame_client(&bytes[..end]).is_err()));
        }
        assert_eq!(encode_frame_of(0, &frame, 0), encode_frame(&frame, 0));
    }

    #[test]
    fn another_protocol_is_named() {
        for (prefix, protocol) in [(b"HTTP", "speaks HTTP"), (b"PRI ", "speaks gRPC"), (b"\0\0\x18\x04", "speaks gRPC")]
        {
            assert!(frame_size(prefix).unwrap_err().to_string().contains(protocol), "{protocol}");
        }
    }

    #[test]
    fn sizes_over_the_limit_are_refused_before_anything_is_allocated() {
        assert!(frame_size(&u32::MAX.to_le_bytes()).is_err());
        assert!(frame_size(&0u32.to_le_bytes()).is_err());
        assert!(encode_frame(&Frame::default(), limits::FRAME_SIZE_MAX).is_err());
    }
}
