//! `uuid.parse`.

use uuid::{Uuid, Variant};

use super::Value;

/// UUID timestamps count 100 ns intervals from the start of the Gregorian calendar. This is 1970 on that scale.
const GREGORIAN_TO_UNIX: i64 = 0x01B2_1DD2_1381_4000;

pub(super) fn parse(operands: &[Value]) -> Option<Value> {
    let [Value::String(text)] = operands else { return None };
    // Go accepts any two bytes in place of the braces of `{uuid}`.
    let text = if text.len() == 38 { &text.as_bytes()[1..37] } else { text.as_bytes() };
    let id = Uuid::try_parse_ascii(text).ok()?;
    let version = id.get_version_num();
    let variant = match id.get_variant() {
        Variant::NCS => "Reserved",
        Variant::RFC4122 => "RFC4122",
        Variant::Microsoft => "Microsoft",
        _ => "Future",
    };
    let mut fields: Vec<(&str, Value)> = vec![("version", version.into()), ("variant", variant.into())];
    let (low, middle, high, [sequence_high, sequence_low, node @ ..]) = id.as_fields();
    if version == 1 || version == 2 {
        let time = (i64::from(high & 0xfff) << 48 | i64::from(middle) << 32 | i64::from(low)) - GREGORIAN_TO_UNIX;
        let mac_kind =
            ["global:unicast", "global:multicast", "local:unicast", "local:multicast"][usize::from(node[0] & 3)];
        fields.extend([
            ("time", time.wrapping_mul(100).into()),
            ("nodeid", node.map(|byte| format!("{byte:02x}")).join("-").into()),
            ("macvariables", mac_kind.into()),
            ("clocksequence", i64::from(u16::from_be_bytes([*sequence_high, *sequence_low]) & 0x3fff).into()),
        ]);
    }
    if version == 2 {
        let domain = match sequence_low {
            0 => "Person".into(),
            1 => "Group".into(),
            2 => "Org".into(),
            other => format!("Domain{other}").into(),
        };
        fields.extend([("id", i64::from(low).into()), ("domain", domain)]);
    }
    Some(Value::Object(fields.into_iter().map(|(name, value)| (name.into(), value)).collect()))
}
