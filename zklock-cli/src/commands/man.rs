//! `zklock man`

use std::{fs, path::PathBuf, process::ExitCode};

use clap::CommandFactory;

use crate::{Cli, failure::Failure, output};

/// Print the man page, or write the man pages of all commands to a directory
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Write zklock.1, zklock-run.1 and the other pages to this directory
    #[arg(long)]
    dir: Option<PathBuf>,
}

pub(super) fn execute(args: &Args) -> Result<ExitCode, Failure> {
    let command = Cli::command().disable_help_subcommand(true);
    if let Some(dir) = &args.dir {
        fs::create_dir_all(dir)
            .and_then(|()| clap_mangen::generate_to(command, dir))
            .map_err(Failure::io("write the man pages"))?;
    } else {
        let mut page = Vec::new();
        clap_mangen::Man::new(command).render(&mut page).map_err(Failure::io("render the man page"))?;
        output::print(&page)?;
    }
    Ok(ExitCode::SUCCESS)
}
