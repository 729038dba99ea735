//! The words and the JSON in which the command and the console describe deletions, plans and runs. Nothing here prints.

pub mod command;
pub mod deletions;
pub mod losses;
pub mod plan;
pub mod progress;
pub mod report;
pub mod rows;
pub mod warnings;
