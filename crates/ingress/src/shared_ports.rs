//! Chooses between Mesh's routes and those that forward to Traefik, on ports that both share.

use std::net::{IpAddr, SocketAddr};

use ingress_core::Table;

use crate::handler::Client;

impl Client {
    /// Returns the address whose table serves a host on this connection, or `None` for the table of the nodes.
    pub(crate) fn table_address(&self, tables: &Table, host: &str) -> Option<IpAddr> {
        let forwarded = self.shared_address.filter(|address| {
            let local = SocketAddr::new(*address, self.port);
            tables.settings.shared_ports.as_ref().is_some_and(|shared| shared.forwards(local, host))
        });

        self.gateway.or(forwarded)
    }

    /// Returns the table for a request on this connection.
    pub(crate) fn table_for_host<'a>(&self, tables: &'a Table, host: &str) -> Option<&'a Table> {
        tables.at(self.table_address(tables, host), self.port)
    }

    /// Returns the table that decides whether a TLS connection is passed through. Without an SNI name, the receiver is
    /// not known until the first request.
    pub(crate) fn table_for_server_name<'a>(&self, tables: &'a Table, name: &str) -> Option<&'a Table> {
        if name.is_empty() { tables.at(self.gateway, self.port) } else { self.table_for_host(tables, name) }
    }
}
