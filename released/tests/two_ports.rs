//! Runs the tests of each released demo. The demos are built against today's code.

#[path = "../../target/released/5800c38/examples/two_ports/tests/demo.rs"]
mod demo_5800c38;
#[path = "../../target/released/6e8f078/examples/two_ports/tests/demo.rs"]
mod demo_6e8f078;
#[path = "../../target/released/5800c38/examples/two_ports/tests/two_processes.rs"]
mod two_processes_5800c38;
#[path = "../../target/released/6e8f078/examples/two_ports/tests/two_processes.rs"]
mod two_processes_6e8f078;
