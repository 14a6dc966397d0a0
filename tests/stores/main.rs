//! Tests of what is particular to a lock store. The tests that all stores have in common are in
//! `tests/conformance`.

mod causes;
mod implicit_casts;
mod jobs;
mod log_lines;
mod old_fence_rows;
mod queue;
mod redis;
mod roles;
mod runtime_end;
#[cfg(target_os = "linux")]
mod thread_limit;
mod zookeeper;
