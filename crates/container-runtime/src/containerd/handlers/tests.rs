//! Tests of handler resolution.

use super::*;

const CONFIG: &str = r#"
version = 2
imports = ["more/*.toml"]
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.nvidia]
runtime_type = "io.containerd.runc.v2"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.nvidia.options]
BinaryName = "/usr/bin/nvidia-container-runtime"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.kata]
runtime_type = "io.containerd.kata.v2"
"#;

#[test]
fn configured_handlers_override_installed_ones() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = dir.path().join("config.toml");
    let programs = dir.path().join("bin");
    fs::create_dir(&programs).expect("a directory");
    let installed = InstalledHandlers::within(vec![programs.clone()], false);

    let check = |handler: &str, shim: &str, resolved: &str| {
        let found = find(&config, &installed, handler).expect("found").runtime();
        let options = found.options.filter(|any| any.type_url.contains("runc"));
        let binary = options.map(|any| Options::decode(&*any.value).expect("options").binary_name);
        assert_eq!((found.name.as_str(), binary.as_deref().unwrap_or_default()), (shim, resolved), "{handler}");
    };

    check("runc", SHIM, "");
    check("", SHIM, "");

    let missing = find(&config, &installed, "nvidia").expect_err("the handler is not installed").to_string();
    assert!(missing.starts_with("no runtime for \"nvidia\" is configured: install nvidia-container-runtime on"));

    fs::write(&config, CONFIG).expect("writes");
    fs::create_dir(dir.path().join("more")).expect("a directory");
    let more =
        "[plugins.\"io.containerd.cri.v1.runtime\".containerd.runtimes.crun]\noptions = { BinaryName = \"own\" }\n";
    fs::write(dir.path().join("more/crun.toml"), more).expect("writes");
    for name in ["crun", "youki", "containerd-shim-runsc-v1", "containerd-shim-runc-v2", "containerd-shim-x"] {
        fs::write(programs.join(name), "").expect("writes");
    }

    check("nvidia", SHIM, "/usr/bin/nvidia-container-runtime");
    check("crun", SHIM, "own");
    check("youki", SHIM, "youki");
    check("runc", SHIM, "");
    check("kata", "io.containerd.kata.v2", "");
    check("runsc", "io.containerd.runsc.v1", "");

    let found: Vec<_> = all(&config, &installed).into_iter().collect();
    let expected = [
        ("", true),
        ("crun", true),
        ("kata", false),
        ("nvidia", true),
        ("runc", true),
        ("runsc", false),
        ("youki", true),
    ];
    assert_eq!(found, expected.map(|(name, users)| (name.to_owned(), users)));
}

#[test]
fn pods_without_runtime_class_get_the_default_runtime() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = dir.path().join("config.toml");
    let installed = InstalledHandlers::within(Vec::new(), false);
    fs::create_dir(dir.path().join("more")).expect("a directory");

    let set_default = |file: &str, before: &str, name: &str| {
        let text = format!("{before}[plugins.'{}'.containerd]\ndefault_runtime_name = '{name}'\n", PLUGINS[0]);
        fs::write(dir.path().join(file), text).expect("writes");
    };
    let resolve = |handler| find(&config, &installed, handler);

    set_default("config.toml", CONFIG, "nvidia");
    assert_eq!(resolve(""), Ok(RuntimeHandler::runc_compatible(Some("/usr/bin/nvidia-container-runtime"))));
    assert_eq!(resolve("runc"), Ok(RuntimeHandler::runc_compatible(None)));

    set_default("more/99.toml", "", "kata");
    assert_eq!(resolve(""), resolve("kata"));
    assert!(!all(&config, &installed)[""], "Kata does not support user namespaces");

    set_default("more/99.toml", "", "missing");
    assert!(resolve("").is_err_and(|error| error.to_string().starts_with("no runtime for \"missing\"")));
}

#[test]
fn unreadable_import_directory_is_an_error() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = dir.path().join("config.toml");
    fs::write(&config, "imports = ['conf.d/*.toml']").expect("writes");
    assert!(enable_selinux(&config).is_ok(), "a missing directory counts as empty");

    // Root can list a directory of any mode, so a link to itself stands in for an unreadable directory.
    let imports = dir.path().join("conf.d");
    std::os::unix::fs::symlink(&imports, &imports).expect("a link");
    let cause = fs::read_dir(&imports).expect_err("the link is a loop");

    let expected = format!("cannot read {}: {cause}", imports.display());
    assert_eq!(enable_selinux(&config).expect_err("is unreadable").to_string(), expected);
}

#[test]
fn unreadable_configuration_is_an_error() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = dir.path().join("config.toml");
    let installed = InstalledHandlers::within(Vec::new(), false);
    assert!(find(&config, &installed, "").is_ok(), "a missing file counts as empty");

    // Root can read a file of any mode, so a directory stands in for an unreadable file.
    let import = dir.path().join("import.toml");
    fs::create_dir(&import).expect("a directory");
    fs::write(&config, "imports = ['import.toml']").expect("writes");
    let cause = fs::read(&import).expect_err("a directory cannot be read");
    let expected = format!("cannot read {}: {cause}", import.display());

    for main_file in [&import, &config] {
        assert_eq!(find(main_file, &installed, "").expect_err("is unreadable").to_string(), expected);
        assert_eq!(enable_selinux(main_file).expect_err("is unreadable").to_string(), expected);
    }
}

#[test]
fn crun_is_the_default_only_where_it_is_suitable() {
    use std::os::unix::fs::PermissionsExt;
    const ALL: &str = "+SYSTEMD +SELINUX +APPARMOR +CAP +SECCOMP +EBPF";

    for (version, features, is_unified, setting, expected) in [
        ("1.21", ALL, true, "", Some("crun")),
        ("1.100.1-dirty", ALL, true, "", Some("crun")),
        ("2.0", ALL, true, "", Some("crun")),
        ("1.8.1", ALL, true, "", None),
        ("UNKNOWN", ALL, true, "", None),
        ("1.21", "+APPARMOR +CAP +EBPF", true, "", None),
        ("1.21", ALL, false, "", None),
        ("1.21", ALL, true, "default_runtime_name = 'runc'", None),
        ("1.21", ALL, true, "runtimes.runc.options.BinaryName = 'own'", Some("own")),
    ] {
        let dir = tempfile::tempdir().expect("a directory");
        let config = dir.path().join("config.toml");
        let crun = dir.path().join("crun");
        fs::write(&config, format!("[plugins.'{}'.containerd]\n{setting}\n", PLUGINS[0])).expect("writes");
        fs::write(&crun, format!("#!/bin/sh\necho crun version {version}\necho {features}\n")).expect("writes");
        fs::set_permissions(&crun, fs::Permissions::from_mode(0o755)).expect("sets the mode");

        let [installed, confined] = [dir.path().join("missing"), config.clone()].map(|profile| {
            let mut installed = InstalledHandlers::within(vec![dir.path().into()], is_unified);
            installed.crun_profile = profile;
            installed
        });

        assert!(!confined.prefers_crun());
        let found = find(&config, &installed, "");
        assert_eq!(found, Ok(RuntimeHandler::runc_compatible(expected)), "{version} {features} {setting}");
        assert_ne!(find(&config, &installed, "runc"), Ok(RuntimeHandler::runc_compatible(Some("crun"))));
    }
}

#[test]
fn shim_gets_configured_options_and_annotations() {
    let text = "pod_annotations = ['io.katacontainers.*', 'mine']\nruntime_type = 'io.containerd.kata.v2'\n\
                    privileged_without_host_devices = true\n[options]\nConfigPath = '/etc/kata.toml'\n";
    let document: DocumentMut = text.parse().expect("TOML");
    let resolved = configured(document.as_item());

    let annotations = ["io.katacontainers.config.x", "mine", "mine.not"].map(|name| (name.to_owned(), String::new()));
    assert_eq!(resolved.allowed_annotations(&annotations.into()).len(), 2);
    assert!(resolved.hides_devices);

    let options = resolved.options.expect("a path");
    assert_eq!(ShimOptions::decode(&*options.value).expect("options").config_path, "/etc/kata.toml");
}
