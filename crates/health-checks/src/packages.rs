//! Adapts suggested fixes, which are written for Debian, to the machine's package manager.

use std::path::Path;

/// The install command as it appears in suggested fixes.
const DEBIAN: &str = "apt-get install -y ";

/// Other package managers and their install commands, in order of preference.
const OTHERS: [(&str, &str); 3] = [
    ("/usr/bin/dnf", "dnf install -y "),
    ("/usr/bin/zypper", "zypper install -y "),
    ("/usr/bin/yum", "yum install -y "),
];

/// Packages whose names differ on RPM-based systems.
const NAMES: [(&str, &str); 2] = [("linux-image-amd64", "kernel"), ("iproute2", "iproute")];

/// Rewrites a suggested fix for this machine's package manager.
pub fn native(fix: String) -> String {
    let exists = |program: &str| Path::new(program).exists();
    if exists("/usr/bin/apt-get") {
        return fix;
    }

    match OTHERS.iter().find(|(program, _)| exists(program)) {
        Some((_, install)) => rewrite(install, fix),
        None => fix,
    }
}

fn rewrite(install: &str, fix: String) -> String {
    if !fix.contains(DEBIAN) {
        return fix;
    }
    NAMES.iter().fold(fix.replace(DEBIAN, install), |text, (debian, name)| text.replace(debian, name))
}

#[cfg(test)]
mod tests {
    use super::rewrite;

    #[test]
    fn rewrites_install_command_for_package_manager() {
        let check = |fix: &str, expect: &str| assert_eq!(rewrite("dnf install -y ", fix.into()), expect);
        check("apt-get install -y runc", "dnf install -y runc");
        check("old: apt-get install -y linux-image-amd64", "old: dnf install -y kernel");
        check("modprobe tun", "modprobe tun");
    }
}
