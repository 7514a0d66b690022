//! The web console and its JSON API: a client of the Spine that stores nothing, and acts only with each viewer's token.
//!
//! ```text
//!   server ──► guard ──► routes ─┬─► assets                     the page, built from ui/
//!   (accepts)  (Host, Origin)    ├─► session                    the cookie
//!                                └─► api ──► call ──► nodes     one handler for each operation of openapi.yaml
//! ```
//!
//! The page polls. Live tails, logs and searches are requests with a cursor, so a slow or closed page costs nothing, and
//! any console can continue where another stopped.

mod api;
mod assets;
mod body;
mod call;
mod config;
mod error;
mod guard;
mod nodes;
mod openapi;
mod protobuf;
mod routes;
mod server;
mod session;

pub use config::{Cluster, Config, PublicUrl, StartError};
pub use openapi::openapi;
pub use server::Console;
