//! Tests of the whole state machine: table-driven rules, a naive model and the wire formats.

mod model;
mod rules;
mod wire;
