//! `net.cidr_*`. As in Go, an IPv4 address equals its IPv4-mapped IPv6 address, so ranges are compared as IPv6.

use std::net::{IpAddr, Ipv6Addr};

use ipnet::{IpNet, Ipv6Subnets};

use super::operand::set;
use super::{ITEM_COUNT_MAX, Value, WORK_MAX};

/// `::ffff:0.0.0.0`, the first IPv4-mapped address.
const MAPPED: u128 = 0xffff << 32;

fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

fn is_mapped(bits: u128) -> bool {
    bits >> 32 == 0xffff
}

/// `IpNet::from_str` differs from Go: it accepts `010.0.0.0/8`, and rejects `10.0.0.0/008`.
fn parse(text: &str) -> Option<IpNet> {
    let (address, prefix_length) = text.split_once('/').filter(|(_, length)| !length.starts_with('+'))?;
    IpNet::new(address.parse().ok()?, prefix_length.parse().ok()?).ok()
}

/// The first and last address.
fn bounds(network: IpNet) -> (u128, u128) {
    (bits(network.network()), bits(network.broadcast()))
}

/// As in Go, an IPv6 network contains no IPv4-mapped address unless the network itself is IPv4-mapped.
fn contains(network: IpNet, address: u128) -> bool {
    let (first, last) = bounds(network);
    is_mapped(first) == is_mapped(address) && (first..=last).contains(&address)
}

fn contains_network(network: IpNet, other: IpNet) -> bool {
    let (first, last) = bounds(network);
    let (other_first, other_last) = bounds(other);
    if !is_mapped(first) && !is_mapped(other_first) {
        return first <= other_first && other_last <= last;
    }
    contains(network, other_first) && contains(network, other_last)
}

pub(super) fn is_valid(operands: &[Value]) -> Option<Value> {
    let [text] = operands else { return None };
    Some(text.text().and_then(parse).is_some().into())
}

pub(super) fn expand(operands: &[Value]) -> Option<Value> {
    let [Value::String(text)] = operands else { return None };
    let network = parse(text)?;
    let (first, last) = bounds(network);
    if last - first >= ITEM_COUNT_MAX as u128 {
        return None;
    }
    Some(set((first..=last).map(|address| show(address).into())))
}

fn show(address: u128) -> String {
    Ipv6Addr::from_bits(address).to_canonical().to_string()
}

pub(super) fn contains_matches(operands: &[Value]) -> Option<Value> {
    let [networks, addresses] = operands else { return None };
    let networks = indexed(networks)?;
    let addresses = indexed(addresses)?;
    if networks.len().saturating_mul(addresses.len()) > WORK_MAX / 16 {
        return None;
    }
    let mut found = Vec::new();
    for (network, index) in &networks {
        // An invalid network is an error only if there is an address to compare it with.
        let network = if addresses.is_empty() { continue } else { parse(network.text()?)? };
        for (address, other_index) in &addresses {
            let address = address.text()?;
            let is_match = match address.parse::<IpAddr>() {
                Ok(address) => contains(network, bits(address)),
                Err(_) => contains_network(network, parse(address)?),
            };
            if is_match {
                found.push(Value::Array(vec![index.clone(), other_index.clone()]));
            }
        }
        if found.len() > ITEM_COUNT_MAX {
            return None;
        }
    }
    Some(set(found))
}

fn first(value: &Value) -> Option<&Value> {
    match value {
        Value::String(_) => Some(value),
        Value::Array(items) => items.first(),
        _ => None,
    }
}

/// Pairs each string with the index, key or value that identifies it in the result.
fn indexed(operand: &Value) -> Option<Vec<(&Value, Value)>> {
    match operand {
        Value::String(_) => Some(vec![(operand, operand.clone())]),
        Value::Array(items) => items.iter().enumerate().map(|(at, item)| Some((first(item)?, at.into()))).collect(),
        Value::Set(items) => items.iter().map(|item| Some((first(item)?, item.clone()))).collect(),
        Value::Object(members) => members.iter().map(|(key, item)| Some((first(item)?, key.clone()))).collect(),
        _ => Some(Vec::new()),
    }
}

struct Range {
    first: u128,
    last: u128,
    /// The network's original notation; `None` once it is merged with another.
    text: Option<String>,
}

pub(super) fn merge(operands: &[Value]) -> Option<Value> {
    let [networks] = operands else { return None };
    let mut ranges: Vec<Range> = networks.texts()?.into_iter().map(range).collect::<Option<_>>()?;
    ranges.sort_by_key(|range| (range.last, range.first));
    let mut merged: Vec<Range> = Vec::new();
    for range in ranges.into_iter().rev() {
        match merged.last_mut() {
            Some(next) if previous(next.first) <= range.last => {
                *next = Range { first: next.first.min(range.first), last: next.last, text: None };
            }
            _ => merged.push(range),
        }
    }
    let texts = merged.into_iter().flat_map(|range| match range.text {
        Some(text) => vec![text],
        None => split(range.first, range.last),
    });
    Some(set(texts.map(Value::from)))
}

fn previous(address: u128) -> u128 {
    if address == 0 || address == MAPPED { address } else { address - 1 }
}

fn range(text: &str) -> Option<Range> {
    if let Ok(address) = text.parse::<IpAddr>() {
        // A bare address gets the default mask of its class (A, B or C).
        let IpAddr::V4(address) = address else { return None };
        let prefix_length = match address.octets()[0] {
            0..128 => 8,
            128..192 => 16,
            _ => 24,
        };
        let (first, last) = bounds(IpNet::new(address.into(), prefix_length).ok()?);
        return Some(Range { first, last, text: Some(format!("{address}/{prefix_length}")) });
    }
    let network = parse(text)?;
    let (first, last) = bounds(network);
    Some(Range { first, last, text: Some(format!("{}/{}", show(first), network.prefix_len())) })
}

/// The fewest networks that cover exactly this range.
fn split(first: u128, last: u128) -> Vec<String> {
    let networks = Ipv6Subnets::new(first.into(), last.into(), 0).map(|network| {
        let start = network.addr().to_bits();
        let mapped_prefix_length = if is_mapped(first) && is_mapped(start) { 96 } else { 0 };
        format!("{}/{}", show(start), network.prefix_len() - mapped_prefix_length)
    });
    networks.collect()
}
