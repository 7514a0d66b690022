//! `crypto.md5`, `crypto.sha1`, `crypto.sha256` and `crypto.hmac.*`.

use md5::{Digest, Md5};
use ring::{digest, hmac};

use super::Value;

pub(super) fn md5(operands: &[Value]) -> Option<Value> {
    let [Value::String(text)] = operands else { return None };
    Some(hex::encode(Md5::digest(text)).into())
}

pub(super) fn sha1(operands: &[Value]) -> Option<Value> {
    hash(operands, &digest::SHA1_FOR_LEGACY_USE_ONLY)
}

pub(super) fn sha256(operands: &[Value]) -> Option<Value> {
    hash(operands, &digest::SHA256)
}

fn hash(operands: &[Value], algorithm: &'static digest::Algorithm) -> Option<Value> {
    let [Value::String(text)] = operands else { return None };
    Some(hex::encode(digest::digest(algorithm, text.as_bytes()).as_ref()).into())
}

pub(super) fn hmac_md5(operands: &[Value]) -> Option<Value> {
    let [Value::String(text), Value::String(key)] = operands else { return None };
    let mut block = [0; 64];
    if key.len() > block.len() {
        block[..16].copy_from_slice(&Md5::digest(key));
    } else {
        block[..key.len()].copy_from_slice(key.as_bytes());
    }
    let inner = Md5::new().chain_update(block.map(|byte| byte ^ 0x36)).chain_update(text).finalize();
    let outer = Md5::new().chain_update(block.map(|byte| byte ^ 0x5c)).chain_update(inner).finalize();
    Some(hex::encode(outer).into())
}

pub(super) fn hmac_sha1(operands: &[Value]) -> Option<Value> {
    sign(operands, hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY)
}

pub(super) fn hmac_sha256(operands: &[Value]) -> Option<Value> {
    sign(operands, hmac::HMAC_SHA256)
}

pub(super) fn hmac_sha512(operands: &[Value]) -> Option<Value> {
    sign(operands, hmac::HMAC_SHA512)
}

fn sign(operands: &[Value], algorithm: hmac::Algorithm) -> Option<Value> {
    let [Value::String(text), Value::String(key)] = operands else { return None };
    let key = hmac::Key::new(algorithm, key.as_bytes());
    Some(hex::encode(hmac::sign(&key, text.as_bytes()).as_ref()).into())
}

pub(super) fn hmac_equal(operands: &[Value]) -> Option<Value> {
    let [Value::String(left), Value::String(right)] = operands else { return None };
    // Compare in constant time, so that timing does not leak the secret.
    let difference = left.bytes().zip(right.bytes()).fold(0, |difference, (one, other)| difference | (one ^ other));
    Some((left.len() == right.len() && difference == 0).into())
}
