//! Test clusters on one machine: `mesh dev` creates them, and `mesh chaos` injects faults into them.
//!
//! Both commands start further processes from the running executable, so they work only as part of the `mesh` binary.

// Its print macros replace the standard ones, which panic if standard output is closed.
#[macro_use]
extern crate cli_common;

mod chaos;
mod command;
mod dev;

pub use self::chaos::flags::ChaosCommand;
pub use self::command::chaos::run as run_chaos;
pub use self::command::dev::flags::DevCommand;
pub use self::command::dev::run as run_dev;
