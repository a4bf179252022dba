//! Links `src/entropy.c` into the `sim` binary only. See that file for the reason.

fn main() {
    let objects = cc::Build::new().file("src/entropy.c").compile_intermediates();
    for object in objects {
        println!("cargo:rustc-link-arg-bin=sim={}", object.display());
    }
    println!("cargo:rustc-link-arg-bin=sim=-Wl,--export-dynamic-symbol=getrandom");
    println!("cargo:rerun-if-changed=src/entropy.c");
}
