//! The pure Rego builtins that an OPA-compiled module imports from its host.

mod aws;
mod cidr;
mod collection;
mod encoding;
mod glob;
mod graphql;
mod hash;
mod json;
mod jwt;
mod keys;
mod number;
mod operand;
mod patch;
mod quote;
mod regex;
mod schema;
mod semver;
mod sprintf;
mod template;
mod text;
mod time;
mod units;
mod url;
mod uuid;
mod value;
mod yaml;

pub(crate) use value::{Number, Value};

/// Returns `None` for "undefined". As in OPA's default mode, that includes type errors and invalid arguments. A builtin
/// never panics, blocks or does I/O, and its time and memory are bounded.
pub(crate) type Builtin = fn(&[Value]) -> Option<Value>;

/// Maximum length of a string result, in bytes.
const TEXT_SIZE_MAX: usize = 8 << 20;
/// Maximum number of elements in a result.
const ITEM_COUNT_MAX: usize = 1_000_000;
/// Step limit for builtins whose cost is superlinear in their input.
const WORK_MAX: usize = 100_000_000;

/// Looks up a builtin by name, such as `sprintf` or `regex.find_n`.
pub(crate) fn find(name: &str) -> Option<Builtin> {
    Some(match name {
        "base64url.encode_no_pad" => encoding::encode_base64url,
        "cast_array" => collection::cast_array,
        "cast_boolean" => collection::cast_boolean,
        "cast_null" => collection::cast_null,
        "cast_object" => collection::cast_object,
        "cast_set" => collection::cast_set,
        "cast_string" => collection::cast_string,
        "crypto.hmac.equal" => hash::hmac_equal,
        "crypto.hmac.md5" => hash::hmac_md5,
        "crypto.hmac.sha1" => hash::hmac_sha1,
        "crypto.hmac.sha256" => hash::hmac_sha256,
        "crypto.hmac.sha512" => hash::hmac_sha512,
        "crypto.md5" => hash::md5,
        "crypto.parse_private_keys" => keys::parse_private_keys,
        "crypto.sha1" => hash::sha1,
        "crypto.sha256" => hash::sha256,
        "crypto.x509.parse_certificate_request" => keys::parse_request,
        "crypto.x509.parse_certificates" => keys::parse_certificates,
        "crypto.x509.parse_keypair" => keys::parse_key_pair,
        "crypto.x509.parse_rsa_private_key" => keys::parse_jwk,
        "glob.quote_meta" => glob::quote_meta,
        "graph.reachable_paths" => collection::reachable_paths,
        "graphql.is_valid" => graphql::is_valid,
        "graphql.parse" => graphql::parse,
        "graphql.parse_and_verify" => graphql::parse_and_verify,
        "graphql.parse_query" => graphql::parse_query,
        "graphql.parse_schema" => graphql::parse_schema,
        "graphql.schema_is_valid" => graphql::schema_is_valid,
        "hex.decode" => encoding::decode_hex,
        "hex.encode" => encoding::encode_hex,
        "indexof_n" => text::indexof_n,
        "io.jwt.decode" => jwt::decode,
        "io.jwt.decode_verify" => jwt::decode_verify,
        "io.jwt.encode_sign" => jwt::encode_sign,
        "io.jwt.encode_sign_raw" => jwt::encode_sign_raw,
        "io.jwt.verify_eddsa" => jwt::verify_eddsa,
        "io.jwt.verify_es256" => jwt::verify_es256,
        "io.jwt.verify_es384" => jwt::verify_es384,
        "io.jwt.verify_es512" => jwt::verify_es512,
        "io.jwt.verify_hs256" => jwt::verify_hs256,
        "io.jwt.verify_hs384" => jwt::verify_hs384,
        "io.jwt.verify_hs512" => jwt::verify_hs512,
        "io.jwt.verify_ps256" => jwt::verify_ps256,
        "io.jwt.verify_ps384" => jwt::verify_ps384,
        "io.jwt.verify_ps512" => jwt::verify_ps512,
        "io.jwt.verify_rs256" => jwt::verify_rs256,
        "io.jwt.verify_rs384" => jwt::verify_rs384,
        "io.jwt.verify_rs512" => jwt::verify_rs512,
        "json.marshal_with_options" => json::marshal_with_options,
        "json.match_schema" => schema::validate,
        "json.patch" => patch::patch,
        "json.pointer_escape" => json::pointer_escape,
        "json.verify_schema" => schema::verify,
        "net.cidr_contains_matches" => cidr::contains_matches,
        "net.cidr_expand" => cidr::expand,
        "net.cidr_is_valid" => cidr::is_valid,
        "net.cidr_merge" => cidr::merge,
        "numbers.range_step" => collection::range_step,
        "object.subset" => collection::subset,
        "providers.aws.sign_req" => aws::sign_req,
        "regex.find_n" => regex::find_n,
        "regex.globs_match" => glob::globs_match,
        "regex.replace" => regex::replace,
        "regex.split" => regex::split,
        "regex.template_match" => regex::template_match,
        "semver.compare" => semver::compare,
        "semver.is_valid" => semver::is_valid,
        "sprintf" => sprintf::sprintf,
        "strings.any_prefix_match" => text::any_prefix_match,
        "strings.any_suffix_match" => text::any_suffix_match,
        "strings.count" => text::count,
        "strings.render_template" => template::render,
        "strings.split_n" => text::split_n,
        "time.add_date" => time::add_date,
        "time.clock" => time::clock,
        "time.date" => time::date,
        "time.diff" => time::diff,
        "time.format" => time::format,
        "time.parse_duration_ns" => time::parse_duration_ns,
        "time.parse_ns" => time::parse_ns,
        "time.parse_rfc3339_ns" => time::parse_rfc3339_ns,
        "time.weekday" => time::weekday,
        "trace" => text::trace,
        "units.parse" => units::parse,
        "units.parse_bytes" => units::parse_bytes,
        "uri.is_valid" => url::is_valid,
        "uri.parse" => url::parse,
        "urlquery.decode" => url::decode,
        "urlquery.decode_object" => url::decode_object,
        "urlquery.encode" => url::encode,
        "urlquery.encode_object" => url::encode_object,
        "uuid.parse" => uuid::parse,
        "yaml.is_valid" => yaml::is_valid,
        "yaml.marshal" => yaml::marshal,
        "yaml.unmarshal" => yaml::unmarshal,
        _ => return None,
    })
}

#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod tests;
