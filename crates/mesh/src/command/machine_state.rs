//! `mesh machine-state`: lets shell scripts use the machine's state without knowing its files.

use std::path::Path;

use actors::data_dir::state::MachineState;
use anyhow::Result;

pub(crate) fn run(data_dir: &Path) -> Result<()> {
    println!("{}", MachineState::read(data_dir)?.name());
    Ok(())
}
