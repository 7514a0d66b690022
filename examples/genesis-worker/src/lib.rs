//! An example worker, written as an ordinary HTTP service. It distils a picture of a noisy checkerboard to its *seed*:
//! the parameters needed to redraw the picture.
//!
//! ```text
//!            POST /distill                        draw
//! picture ------------------> Seed + error_rms ---------> picture without its noise
//!    ^                                                            |
//!    +----------- rms of the difference = error_rms --------------+
//! ```
//!
//! It does not depend on the bus: the HTTP shim leases a job, posts its payload here and publishes the response. A
//! caller that has the picture can verify a response with [`DistillAnswer::check`].

mod command;
mod fit;
mod http;
mod message;
mod picture;
mod sample;
mod seed;

pub use command::{Args, Command, DrawArgs, Error, run};
pub use fit::{CELL_PX_MAX, CELL_PX_MIN, NotCheckerboard, distill};
pub use http::{BODY_SIZE_MAX, REQUESTS_IN_FLIGHT_MAX, router, serve};
pub use message::{BadField, DistillAnswer, DistillRequest, FalseAnswer};
pub use picture::{PIXELS_MAX, Picture, PictureError, SIDE_PX_MAX, SIDE_PX_MIN, rms};
pub use sample::{draw_noisy, sample};
pub use seed::{AssetType, InvalidSeed, Seed, draw};
