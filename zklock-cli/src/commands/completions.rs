//! `zklock completions`

use std::process::ExitCode;

use clap::CommandFactory;

use crate::{Cli, failure::Failure, output};

/// Print the completion script for a shell
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The shell that will load the script
    shell: clap_complete::Shell,
}

pub(super) fn execute(args: &Args) -> Result<ExitCode, Failure> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Cli::command(), "zklock", &mut script);
    output::print(&script)?;
    Ok(ExitCode::SUCCESS)
}
