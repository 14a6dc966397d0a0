//! Against a real server.

mod basics;
mod cancel;
mod ensemble;
mod faults;
mod footprint;
mod load;
mod neighbours;
mod passing;
mod reach;
mod rights;
mod sessions;
mod support;
mod weight;
mod wrap;
