//! `arqon token`: generates signing keys, and issues and revokes tokens.

mod revoke;

use std::path::{Path, PathBuf};
use std::time::Duration;

use arqon_proto::{AUDIENCE_DEFAULT, Claims, Permission, TokenAlgorithm, TokenKeyPair, TokenSigner, check_tenant};
use arqon_sdk::warn_if_public;
use clap::ValueEnum;
use serde_json::json;
use uuid::Uuid;

use self::revoke::TokenCommand;
use crate::files::{file_failed, replace_secret, write_secret};
use crate::time::{parse_duration, unix_seconds};
use crate::{Failure, output};

/// Arguments of `arqon token`.
#[derive(Clone, Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
#[command(after_help = "Examples:\n  arqon token --new-key token.pem\n  arqon token --key token.pem --tenant acme \
    --subject ada --permission 'publish:demo.*' --permission read:demo.results --ttl 12h\n  \
    arqon token --key token.pem --tenant acme --subject ada --role admin --out ada.token\n  \
    arqon token --key token.pem --tenant acme --subject dashboard --permission 'read:*'\n\n\
    A permission is read:TOPIC, publish:TOPIC, subscribe:TOPIC, answer:TOPIC, admin:TOPIC or\n\
    execute:TYPE[@VERSION]. A trailing * matches any suffix. read: allows no changes, so read:* is the\n\
    read-only role. subscribe: also allows joining groups and leasing jobs. answer: allows answering the\n\
    questions of a queue. subscribe:TOPIC/GROUP and admin:TOPIC/GROUP apply to one group.\n\
    --role admin grants all of these within the tenant.")]
pub struct TokenArgs {
    #[command(subcommand)]
    command: Option<TokenCommand>,
    /// Generate an Ed25519 key pair: the private key in FILE, and the public key next to it with the extension .pub.pem
    #[arg(long, value_name = "FILE", exclusive = true)]
    new_key: Option<PathBuf>,
    /// Private key (PEM) to sign the token with
    #[arg(long, value_name = "FILE", required_unless_present = "new_key")]
    key: Option<PathBuf>,
    /// Signature algorithm of the key
    #[arg(long, value_enum, default_value_t = Algorithm::EdDsa)]
    algorithm: Algorithm,
    /// Key ID, for servers configured with several keys
    #[arg(long, value_name = "ID")]
    kid: Option<String>,
    /// Tenant whose topics the token can access
    #[arg(long, required_unless_present = "new_key")]
    tenant: Option<String>,
    /// User or service that the token identifies
    #[arg(long, required_unless_present = "new_key")]
    subject: Option<String>,
    /// Permission to grant; repeatable
    #[arg(long = "permission", value_name = "VERB:NAME")]
    permissions: Vec<String>,
    /// Role; admin allows everything within the tenant
    #[arg(long, default_value = "client")]
    role: String,
    /// Token lifetime, e.g. 12h or 30d
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = parse_duration)]
    ttl: Duration,
    /// Audience; must match the servers' configuration
    #[arg(long, default_value = AUDIENCE_DEFAULT)]
    audience: String,
    /// Write the token to FILE, readable only by its owner; processes that use it as --token-file pick up the new token
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Print one JSON document with the token's claims, and with the token unless --out is given
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Algorithm {
    #[value(name = "EdDSA")]
    EdDsa,
    #[value(name = "RS256")]
    Rs256,
    #[value(name = "ES256")]
    Es256,
}

/// Issues a token, generates a key, or manages revocations.
///
/// # Errors
/// The key cannot be read or written, a claim is invalid, or the control plane is unreachable or rejects the request.
pub async fn token(args: TokenArgs) -> Result<(), Failure> {
    match (&args.command, &args.new_key) {
        (Some(command), _) => revoke::run(command.clone()).await,
        (None, Some(path)) => new_key(path),
        (None, None) => mint(&args),
    }
}

fn new_key(path: &Path) -> Result<(), Failure> {
    let public_path = path.with_extension("pub.pem");
    for path in [path, &public_path] {
        if path.exists() {
            return Err(Failure::failed(format!("{} already exists and will not be overwritten", path.display())));
        }
    }
    let pair = TokenKeyPair::generate().map_err(Failure::failed)?;
    write_secret(path, pair.private_key_pem.as_bytes())?;
    std::fs::write(&public_path, pair.public_key_pem).map_err(|error| file_failed(&public_path, &error))?;
    output::line(format_args!("private key {}\npublic key  {}", path.display(), public_path.display()))
}

fn mint(args: &TokenArgs) -> Result<(), Failure> {
    let tenant = args.tenant.clone().unwrap_or_default();
    let subject = args.subject.clone().unwrap_or_default();
    check_tenant("--tenant", &tenant).map_err(Failure::usage)?;
    if subject.is_empty() {
        return Err(Failure::usage("--subject is empty"));
    }
    if let Some(invalid) = args.permissions.iter().find(|text| Permission::parse(text).is_none()) {
        return Err(Failure::usage(format!("--permission {invalid:?} must be VERB:NAME, such as publish:demo.*")));
    }
    let path = args.key.as_deref().unwrap_or(Path::new(""));
    let pem = std::fs::read(path).map_err(|error| file_failed(path, &error))?;
    warn_if_public(path);
    let algorithm = match args.algorithm {
        Algorithm::EdDsa => TokenAlgorithm::EdDSA,
        Algorithm::Rs256 => TokenAlgorithm::RS256,
        Algorithm::Es256 => TokenAlgorithm::ES256,
    };
    let signer = TokenSigner::from_pem(algorithm, args.kid.clone(), &pem);
    let signer = signer.map_err(|error| Failure::failed(error).at(path.display()))?;
    let now = unix_seconds();
    let claims = Claims {
        sub: subject,
        tenant_id: tenant,
        aud: args.audience.clone(),
        exp: now.saturating_add(args.ttl.as_secs()),
        iat: now,
        role: args.role.clone(),
        permissions: args.permissions.clone(),
    };
    let id = Uuid::now_v7().to_string();
    let token = signer.mint_with_id(&claims, &id).map_err(Failure::failed)?;
    if let Some(path) = &args.out {
        replace_secret(path, token.as_bytes())?;
    }
    let printed_token = args.out.is_none().then_some(token);
    if args.json {
        let mut document = json!({ "token": printed_token });
        document["claims"] = serde_json::to_value(&claims).map_err(Failure::failed)?;
        document["claims"]["jti"] = id.into();
        return output::json(&document);
    }
    printed_token.map_or(Ok(()), output::line)
}
