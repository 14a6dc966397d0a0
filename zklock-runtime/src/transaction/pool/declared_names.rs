//! Refuses a program in which two attributes share a `once` name, before either function has been called.
//!
//! Each instance of the program would otherwise give the name to the function that it happens to call first. Functions
//! that may have different databases or `Locks` are not compared here. `once_names` compares those when they are called.

use std::{collections::HashMap, fmt};

use crate::error::Error;

/// The name of `once` in one attribute. The macro submits it to `inventory`.
#[derive(Debug)]
pub struct DeclaredName {
    /// The `name` option.
    pub name: &'static str,
    /// The text under which the keys are stored, or `None` if that is the locked path.
    pub scope: Option<&'static str>,
    /// The `locks` option.
    pub locks: DeclaredLocks,
    /// The kind of database, or `None` if an alias or a type parameter hides it.
    pub database: Option<&'static str>,
    /// The function's own name.
    pub function: &'static str,
    /// The path of the function's module.
    pub module: &'static str,
    /// Returns the type name of a closure inside the function, which includes the type of a method.
    pub closure: fn() -> &'static str,
    /// The attribute's file.
    pub file: &'static str,
    /// The line of the attribute, or of the call of the macro that has generated it.
    pub line: u32,
}

inventory::collect!(DeclaredName);

/// The `locks` option as it is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DeclaredLocks {
    /// The option is absent.
    Installed,
    /// The text starts with a parameter. It counts as the same `Locks` throughout a crate.
    Argument(&'static str),
    /// The text starts with `self` or an item, so it has one meaning only within a type or a module.
    Other(&'static str),
}

/// With a single kind of database in the build, an alias cannot stand for another.
const HAS_ONE_DATABASE: bool =
    cfg!(feature = "postgres") as u8 + cfg!(feature = "mysql") as u8 + cfg!(feature = "sqlite") as u8 == 1;

/// Fails if two attributes of the program share a name.
pub(crate) fn check_declared_names() -> Result<(), Error> {
    let mut declared: Vec<_> =
        inventory::iter::<DeclaredName>().filter(|name| !name.is_in_doctest()).collect();
    declared.sort_by_key(|name| (name.file, name.line));

    let mut owners = HashMap::new();
    let mut pairs = Vec::new();
    for second in declared {
        let Some(database) = HAS_ONE_DATABASE.then_some("").or(second.database) else { continue };
        let locks = (second.locks, second.reach_of_locks());
        let first = *owners.entry((second.name, second.scope, database, locks)).or_insert(second);
        if !first.has_same_source(second) {
            pairs.push((first, second));
        }
    }
    if pairs.is_empty() { Ok(()) } else { Err(refusal(&pairs)) }
}

impl DeclaredName {
    fn crate_name(&self) -> &'static str {
        self.module.split_once("::").map_or(self.module, |(name, _)| name)
    }

    /// rustdoc 1.100 sets no `cfg` for a doctest, and links most doctests of a crate into one program.
    fn is_in_doctest(&self) -> bool {
        self.crate_name() == "rust_out" || self.crate_name().starts_with("doctest_bundle_")
    }

    /// Returns the part of the program in which the text of `locks` has one meaning.
    fn reach_of_locks(&self) -> &'static str {
        match self.locks {
            DeclaredLocks::Installed => "",
            DeclaredLocks::Argument(_) => self.crate_name(),
            DeclaredLocks::Other(_) => self.parent(),
        }
    }

    /// Returns the path of the type or module that contains the function.
    fn parent(&self) -> &'static str {
        let closure = (self.closure)();
        closure.rsplit_once(&format!("::{}::", self.function)).map_or(self.module, |(parent, _)| parent)
    }

    /// Returns whether both are one function that was compiled twice, either in two versions of a crate, or in a file
    /// that two modules include. A `#[path]` may reach that file through `..`.
    fn has_same_source(&self, other: &Self) -> bool {
        let [ours, theirs] = [self.file, other.file].map(|file| file.rsplit("../").next().unwrap_or(file));
        let is_same_file = ours.ends_with(theirs) || theirs.ends_with(ours);

        self.function == other.function
            && ((is_same_file && self.line == other.line) || self.parent() == other.parent())
    }
}

impl fmt::Display for DeclaredName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "`{}::{}` at {}:{}", self.parent(), self.function, self.file, self.line)
    }
}

fn refusal(pairs: &[(&DeclaredName, &DeclaredName)]) -> Error {
    let facts: Vec<_> = pairs
        .iter()
        .map(|(first, second)| format!("{first} and {second} share the `once` name {:?}", first.name))
        .collect();
    let separate_locks = if pairs.iter().any(|(first, _)| matches!(first.locks, DeclaredLocks::Argument(_))) {
        ". If they never get the same `Locks` or database, give the parameters in `locks = ..` different names"
    } else {
        ""
    };

    Error::config(format!(
        "{}, so one could get the other's stored results and not run. If they are different operations, give each a \
         name of its own. Under a new name, the stored keys run again. If they are one, keep `once` on one function, \
         and call that function from both entry points{separate_locks}",
        facts.join("; ")
    ))
}
