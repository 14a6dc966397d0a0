//! Turns the results into a report.
//!
//! `page` assembles the Markdown page from `targets` (the goals and whether they are met),
//! `tables`, `plots` and the description of the `machine`. `svg` draws the plots. The page contains
//! only the headline tables; the complete tables go to a file in Cargo's target folder.

mod machine;
mod page;
mod plots;
mod svg;
mod tables;
mod targets;

pub(crate) use self::{
    machine::{hardware, steal},
    page::{summary, write, write_to_target},
    tables::{markdown, number, text, verdict},
};
