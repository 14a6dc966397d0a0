//! Runs the tests of the released demos, which are built against today's code. The demo of 5800c38 is
//! only built, because that of 16cb9a2 makes the same calls and has the same tests.

#[path = "../../../target/released/6e8f078/examples/two_ports/tests/demo.rs"]
mod demo_6e8f078;
#[path = "../../../target/released/ce526ce/examples/two_ports/tests/demo.rs"]
mod demo_ce526ce;
#[path = "../../../target/released/6e8f078/examples/two_ports/tests/two_processes.rs"]
mod two_processes_6e8f078;
#[path = "../../../target/released/ce526ce/examples/two_ports/tests/two_processes.rs"]
mod two_processes_ce526ce;
