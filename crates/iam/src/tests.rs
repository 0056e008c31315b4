//! Tests without a cluster or a socket.

mod actions;
mod internet;
mod outbound;
mod sessions;
mod tokens;
mod world;
