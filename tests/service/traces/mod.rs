//! The spans and events that reach OpenTelemetry. Each test has its own process, because zklock's thread logs
//! to the global subscriber.

mod exporter;
mod fields;
mod requests;
