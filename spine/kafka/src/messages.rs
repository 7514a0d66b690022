//! The fields of each message in wire order, for the versions in `apis.rs`.
//!
//! A field is `name: Type [versions] = default`. Without versions it is in all of them. The default is also the value
//! in versions that lack the field. Partition numbers are read as unsigned, so a negative one is simply unknown.

macro_rules! structure {
    ($name:ident $(<$item:ident>)? { $($field:ident: $type:ty $([$versions:pat])? $(= $default:expr)?),* $(,)? }) => {
        pub struct $name $(<$item>)? {
            $(pub $field: $type,)*
        }

        impl $(<$item>)? Default for $name $(<$item>)? {
            fn default() -> Self {
                Self { $($field: or_default!($($default)?),)* }
            }
        }
    };
}

macro_rules! or_default {
    () => {
        Default::default()
    };
    ($default:expr) => {
        $default
    };
}

macro_rules! decode {
    ($name:ident $(<$item:ident>)? { $($field:ident: $type:ty $([$versions:pat])? $(= $default:expr)?),* $(,)? }) => {
        impl $(<$item: crate::decode::Decode>)? crate::decode::Decode for $name $(<$item>)? {
            fn decode(input: &mut crate::decode::Decoder<'_>) -> Result<Self, crate::Malformed> {
                let mut message = Self::default();
                $($(if matches!(input.version, $versions))? {
                    message.$field = input.read()?;
                })*
                input.skip_tags()?;
                Ok(message)
            }
        }
    };
}

macro_rules! encode {
    ($name:ident $(<$item:ident>)? { $($field:ident: $type:ty $([$versions:pat])? $(= $default:expr)?),* $(,)? }) => {
        impl $(<$item: crate::Encode>)? crate::Encode for $name $(<$item>)? {
            fn encode(&self, out: &mut crate::encode::Encoder) {
                $($(if matches!(out.version, $versions))? {
                    crate::Encode::encode(&self.$field, out);
                })*
                out.end_structure();
            }
        }
    };
}

/// Defines structures. Each is marked `decode`, `encode` or `both`.
macro_rules! messages {
    ($($direction:ident $name:ident $(<$item:ident>)? { $($fields:tt)* })*) => {$(
        structure!($name $(<$item>)? { $($fields)* });
        $direction!($name $(<$item>)? { $($fields)* });
    )*};
}

macro_rules! both {
    ($($structure:tt)*) => {
        decode!($($structure)*);
        encode!($($structure)*);
    };
}

mod cluster;
mod groups;
mod records;
mod share;
mod topics;

pub use self::{cluster::*, groups::*, records::*, share::*, topics::*};

/// The id of a topic.
pub type Uuid = [u8; 16];
/// A list that is always empty.
pub type Empty = Vec<i8>;
/// In place of the bits of authorized operations, which are not reported.
const NOT_REPORTED: i32 = i32::MIN;

messages! {
    both ByName<P> { name: String, partitions: Vec<P> }
    both ById<P> { id: Uuid, partitions: Vec<P> }
}

impl<P> ByName<P> {
    /// The same topic, with each partition mapped.
    pub fn map<'a, Q>(&'a self, map: impl FnMut(&'a P) -> Q) -> ByName<Q> {
        ByName { name: self.name.clone(), partitions: self.partitions.iter().map(map).collect() }
    }
}
