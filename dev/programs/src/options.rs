//! The command line.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::checks::Violation;
use crate::setups::{SETUPS, Setup};

pub(crate) const USAGE: &str = "\
Usage: programs [OPTION]...

  --setup NAME       Runs this setup. You can give several. The default is every setup that does not need MySQL.
  --all              Runs every setup. Set MYSQL_BIN to the folder of MySQL's `mysqld`.
  --seed NUMBER      The seed of the first round. Each further round adds one. The default is a new seed.
  --programs NUMBER  Generates rounds until each setup has at least this many programs. The default is 1000.
  --repeat NUMBER    Plays only the first round, this many times.
  --lanes NUMBER     Plays this many rounds side by side. The default is 12.
  --shrink SECONDS   Limits the time for shrinking each failure. The default is 60.
  --ignore TEXT      Omits the violations with this text, so that one fault hides no other. You can give several.";

pub(crate) struct Options {
    pub(crate) setups: Vec<&'static Setup>,
    pub(crate) seed: u64,
    pub(crate) programs: usize,
    pub(crate) repeat: Option<usize>,
    pub(crate) lanes: usize,
    pub(crate) shrink: Duration,
    ignored: Vec<String>,
}

impl Options {
    pub(crate) fn parse(mut arguments: impl Iterator<Item = String>) -> Result<Self> {
        let mut options = Self {
            setups: Vec::new(),
            seed: RandomState::new().hash_one(()) % 1_000_000_000_000,
            programs: 1000,
            repeat: None,
            lanes: 12,
            shrink: Duration::from_mins(1),
            ignored: Vec::new(),
        };

        while let Some(name) = arguments.next() {
            let mut value = || arguments.next().with_context(|| format!("{name} needs a value"));
            match name.as_str() {
                "--setup" => options.setups.push(setup_named(&value()?)?),
                "--all" => options.setups.extend(&SETUPS),
                "--seed" => options.seed = value()?.parse().context("--seed needs a number")?,
                "--programs" => options.programs = count(&name, &value()?)?,
                "--repeat" => options.repeat = Some(count(&name, &value()?)?),
                "--lanes" => options.lanes = count(&name, &value()?)?,
                "--shrink" => {
                    options.shrink =
                        Duration::from_secs(value()?.parse().context("--shrink needs a number")?);
                }
                "--ignore" => options.ignored.push(value()?),
                _ => bail!("{name} is not an option"),
            }
        }
        if options.setups.is_empty() {
            options.setups.extend(SETUPS.iter().filter(|setup| !setup.needs_mysql()));
        }
        Ok(options)
    }

    pub(crate) fn ignores(&self, violation: &Violation) -> bool {
        self.ignored.iter().any(|text| violation.to_string().contains(text))
    }
}

fn count(name: &str, value: &str) -> Result<usize> {
    value.parse().ok().filter(|count| *count > 0).with_context(|| format!("{name} needs a number above zero"))
}

fn setup_named(name: &str) -> Result<&'static Setup> {
    Setup::named(name).with_context(|| {
        let names: Vec<_> = SETUPS.iter().map(|setup| setup.name).collect();
        format!("{name} is not a setup; choose from {}", names.join(", "))
    })
}
