//! The SASL mechanisms. Each carries an access token in the client's first message.

/// A supported mechanism.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    /// RFC 4616, with the token as the password.
    Plain,
    /// RFC 7628.
    OAuthBearer,
}

impl Mechanism {
    pub const ALL: [Self; 2] = [Self::Plain, Self::OAuthBearer];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::OAuthBearer => "OAUTHBEARER",
        }
    }

    /// The token in `message`. User names are ignored: only the token says who the client is.
    #[must_use]
    pub fn token(self, message: &[u8]) -> Option<&str> {
        let text = str::from_utf8(message).ok()?;
        let token = match self {
            Self::Plain => text.splitn(3, '\0').nth(2)?,
            Self::OAuthBearer => {
                let (scheme, token) =
                    text.split('\x01').find_map(|pair| pair.strip_prefix("auth="))?.split_once(' ')?;
                scheme.eq_ignore_ascii_case("bearer").then_some(token)?
            }
        };
        Some(token.trim())
    }
}
