//! `mesh machine-state`: lets shell scripts use the machine's state without knowing its files.

use std::path::Path;

use anyhow::Result;
use node_base::data_dir::state::MachineState;

pub(crate) fn run(data_dir: &Path) -> Result<()> {
    println!("{}", MachineState::read(data_dir)?.name());
    Ok(())
}
