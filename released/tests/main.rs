//! Released code and today's side by side: they exclude each other, and take over what the other has stored.

#[path = "../../tests/processes/child.rs"]
#[allow(dead_code, reason = "a part of it is used here")]
mod child;
mod counting;
mod exclusion;
mod kinds;
mod roles;
mod stored;
mod support;
mod versions;
