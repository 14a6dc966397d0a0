//! The commands. Each module has an `Args` type, whose doc comments are the help text of the
//! command, and an `execute` function.

mod adopt;
mod break_lock;
mod completions;
mod doctor;
mod jobs;
mod ls;
mod man;
pub(crate) mod run;
mod schema;
mod show;

use std::process::ExitCode;

use rustix::{fs::Mode, process::umask};

use crate::{
    failure::{Failure, code},
    output::Output,
    store::Store,
};

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    Ls(ls::Args),
    Show(show::Args),
    Break(break_lock::Args),
    Run(run::Args),
    Jobs(jobs::Args),
    Doctor(doctor::Args),
    Schema(schema::Args),
    Adopt(adopt::Args),
    Completions(completions::Args),
    Man(man::Args),
}

// The options that every command accepts. clap would use a doc comment as the program's description.
#[derive(clap::Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Context {
    #[command(flatten)]
    pub(crate) store: Store,
    #[command(flatten)]
    pub(crate) output: Output,
    /// Log what zklock does, in addition to warnings
    #[arg(short, long, global = true)]
    pub(crate) verbose: bool,
}

impl Command {
    pub(crate) async fn execute(self, context: &Context) -> Result<ExitCode, Failure> {
        // `run` keeps its umask, because its job inherits it.
        if matches!(self, Self::Ls(_) | Self::Show(_) | Self::Break(_) | Self::Doctor(_) | Self::Jobs(_)) {
            unmask_group_permissions();
        }

        match self {
            Self::Ls(args) => ls::execute(&args, context).await,
            Self::Show(args) => show::execute(&args, context).await,
            Self::Break(args) => break_lock::execute(&args, context).await,
            Self::Doctor(args) => doctor::execute(&args, context).await,
            Self::Run(args) => run::execute(&args, context).await,
            Self::Jobs(args) => jobs::execute(&args, context).await,
            Self::Schema(args) => schema::execute(&args, context),
            Self::Adopt(args) => adopt::execute(&args, context).await,
            Self::Completions(args) => completions::execute(&args),
            Self::Man(args) => man::execute(&args),
        }
    }

    /// Returns the exit code for a failure that has no code of its own.
    pub(crate) fn general_failure_code(&self) -> u8 {
        if matches!(self, Self::Run(_)) { code::RUN_FAILED } else { code::FAILED }
    }
}

/// Lets SQLite create its `-wal` and `-shm` files with their final permissions, which are those of the lock file.
///
/// SQLite 3.54 creates each file under the umask, and only then calls `fchmod`. A service that opens the file of
/// another user between those two steps could not write it, and would fail with "readonly database".
fn unmask_group_permissions() {
    let usual = umask(Mode::RWXO);
    umask(usual - Mode::RWXG);
}
