//! The resources that connections hold.

use std::ops::{AddAssign, SubAssign};

/// An amount of memory and file descriptors.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    /// Estimated heap memory.
    pub bytes: usize,
    /// Sockets, including those to backends.
    pub files: usize,
}

impl Cost {
    /// An accepted socket, and a task that has not allocated buffers yet.
    pub(crate) const SOCKET: Self = Self { bytes: 4 << 10, files: 1 };

    /// A TLS handshake in progress. rustls buffers a message of up to 64 KiB, and its buffer grows by doubling.
    pub const TLS_HANDSHAKE: Self = Self::memory(128 << 10);

    /// Returns a cost without file descriptors.
    #[must_use]
    pub const fn memory(bytes: usize) -> Self {
        Self { bytes, files: 0 }
    }

    /// Returns the cost of an established TLS session: its keys, a partial record, and the client's certificates, of
    /// which the server keeps a second copy.
    #[must_use]
    pub fn tls_session(certificates: &[impl AsRef<[u8]>]) -> Self {
        let chain: usize = certificates.iter().map(|der| der.as_ref().len() + size_of_val(der)).sum();
        Self::memory((24 << 10) + 2 * chain)
    }

    pub(crate) fn of(self, resource: Resource) -> usize {
        match resource {
            Resource::Memory => self.bytes,
            Resource::Files => self.files,
        }
    }
}

impl AddAssign for Cost {
    fn add_assign(&mut self, other: Self) {
        self.bytes += other.bytes;
        self.files += other.files;
    }
}

impl SubAssign for Cost {
    fn sub_assign(&mut self, other: Self) {
        self.bytes -= other.bytes;
        self.files -= other.files;
    }
}

/// One dimension of a [`Cost`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum Resource {
    Memory,
    Files,
}

impl Resource {
    pub(crate) const ALL: [Self; 2] = [Self::Memory, Self::Files];

    /// Returns the name in metrics and logs.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Files => "sockets",
        }
    }
}
