//! Decides which platforms a host can run, and which it prefers.
//!
//! Like containerd, it assumes the baseline CPU of an architecture, so it never chooses `amd64/v3` or `arm64/v9`.

use serde::Deserialize;

/// The platform of an index entry or an image configuration.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Platform {
    /// The operating system, such as `linux`.
    pub os: String,
    architecture: String,
    variant: String,
}

/// Returns the OCI name of this host's architecture.
pub fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

impl Platform {
    /// Returns the platform's position in the preferences of a `host` architecture, or `None` if it is not among them.
    pub(super) fn rank(&self, host: &str) -> Option<usize> {
        if !self.os.is_empty() && !self.os.eq_ignore_ascii_case("linux") {
            return None;
        }

        let preferences: &[&str] = match host {
            "amd64" => &["amd64", "386"],
            "arm64" => &["arm64", "arm/8", "arm/7", "arm/6", "arm/5"],
            "arm" => &["arm/7", "arm/6", "arm/5"],
            _ => &[host],
        };
        let name = self.canonical_name();
        preferences.iter().position(|preferred| *preferred == name)
    }

    /// Returns whether this host supports the architecture, whatever the variant.
    pub fn has_supported_architecture(self) -> bool {
        Self { variant: String::new(), ..self }.rank(architecture()).is_some()
    }

    /// Returns whether the image is built for a particular CPU level.
    pub fn has_cpu_level(&self) -> bool {
        self.canonical_name().contains('/')
    }

    /// Returns the architecture, followed by `/level` unless that is the baseline.
    fn canonical_name(&self) -> String {
        let architecture = self.architecture.to_ascii_lowercase();

        match (architecture.as_str(), self.variant.trim_start_matches(['v', 'V'])) {
            ("amd64" | "x86_64" | "x86-64", "" | "1") => "amd64".to_owned(),
            ("arm64" | "aarch64", "" | "8" | "8.0") => "arm64".to_owned(),
            ("i386", _) => "386".to_owned(),
            ("armhf", _) | ("arm", "") => "arm/7".to_owned(),
            ("armel", _) => "arm/6".to_owned(),
            (_, "") => architecture,
            (_, level) => format!("{architecture}/{level}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranks_platforms() {
        for (host, name, expected) in [
            ("amd64", "linux/amd64/v1", Some(0)),
            ("amd64", "Linux/X86_64", Some(0)),
            ("amd64", "/amd64", Some(0)),
            ("amd64", "linux/386", Some(1)),
            ("amd64", "linux/amd64/v2", None),
            ("amd64", "windows/amd64", None),
            ("amd64", "linux/arm64", None),
            ("arm64", "linux/arm64/v8", Some(0)),
            ("arm64", "linux/arm", Some(2)),
            ("arm64", "linux/arm/v6", Some(3)),
            ("arm64", "linux/arm64/v8.2", None),
            ("riscv64", "linux/riscv64", Some(0)),
        ] {
            let part = |index| name.split('/').nth(index).unwrap_or_default().to_owned();
            let platform = Platform { os: part(0), architecture: part(1), variant: part(2) };
            assert_eq!(platform.rank(host), expected, "{name} on {host}");
        }
    }
}
