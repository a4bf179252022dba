//! Background tasks of each API server that write status conditions.

pub(crate) mod api_services;
mod conditions;
pub(crate) mod flow_schemas;
