//! A minimal pause binary for sandbox containers that run in their own kernel. Mesh's own binary is large and may need
//! shared libraries.
//!
//! It ignores SIGCHLD, so that the kernel reaps orphaned children, and sleeps until it is killed.
//!
//! See elf(5) and syscall(2).

/// The load address.
const BASE: u64 = 0x40_0000;

/// The size of the ELF header and the single program header.
const HEADERS_LEN: u64 = 64 + 56;

/// `EM_X86_64` and its code: `rt_sigaction(SIGCHLD, {SIG_IGN}, NULL, 8)`, then `pause()` in a loop.
const X86_64: (u16, &[u8]) = (
    62,
    &[
        0xb8, 13, 0, 0, 0, // mov eax, 13
        0xbf, 17, 0, 0, 0, // mov edi, 17
        0x48, 0x8d, 0x35, 23, 0, 0, 0, // lea rsi, [rip + 23]: the data after the code
        0x31, 0xd2, // xor edx, edx
        0x41, 0xba, 8, 0, 0, 0, // mov r10d, 8
        0x0f, 0x05, // syscall
        0xb8, 34, 0, 0, 0, // mov eax, 34
        0x0f, 0x05, // syscall
        0xeb, 0xf7, // jmp to the last mov
        0x90, 0x90, 0x90, 0x90,
    ],
);

/// `EM_AARCH64` and its code. It has no `pause` syscall, so it uses `ppoll(NULL, 0, NULL, NULL)`.
const AARCH64: (u16, &[u8]) = (
    183,
    &[
        0xc8, 0x10, 0x80, 0xd2, // mov x8, 134
        0x20, 0x02, 0x80, 0xd2, // mov x0, 17
        0x81, 0x01, 0x00, 0x10, // adr x1, + 48: the data after the code
        0x02, 0x00, 0x80, 0xd2, // mov x2, 0
        0x03, 0x01, 0x80, 0xd2, // mov x3, 8
        0x01, 0x00, 0x00, 0xd4, // svc 0
        0x28, 0x09, 0x80, 0xd2, // mov x8, 73
        0x00, 0x00, 0x80, 0xd2, // mov x0, 0
        0x01, 0x00, 0x80, 0xd2, // mov x1, 0
        0x02, 0x00, 0x80, 0xd2, // mov x2, 0
        0x03, 0x00, 0x80, 0xd2, // mov x3, 0
        0x01, 0x00, 0x00, 0xd4, // svc 0
        0xfa, 0xff, 0xff, 0x17, // b to mov x8, 73
        0x1f, 0x20, 0x03, 0xd5, // nop
    ],
);

/// `SIG_IGN`, no flags, no restorer, an empty mask.
const IGNORED: [u64; 4] = [1, 0, 0, 0];

/// Returns the binary for this architecture, or `None` if it is unsupported.
pub(crate) fn bytes() -> Option<Vec<u8>> {
    match std::env::consts::ARCH {
        "x86_64" => Some(file(X86_64)),
        "aarch64" => Some(file(AARCH64)),
        _ => None,
    }
}

fn file((machine, code): (u16, &[u8])) -> Vec<u8> {
    let length = HEADERS_LEN + code.len() as u64 + size_of_val(&IGNORED) as u64;
    let mut file = vec![0x7f, b'E', b'L', b'F', 2, 1, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let mut put = |bytes: &[u8]| file.extend_from_slice(bytes);
    // The ELF header: an executable of version 1 whose entry point follows the headers. The program header comes next,
    // and there are no sections.
    [2, machine, 1, 0].iter().for_each(|half| put(&half.to_le_bytes()));
    [BASE + HEADERS_LEN, 64, 0].iter().for_each(|word| put(&word.to_le_bytes()));
    [0_u16, 0, 64, 56, 1, 64, 0, 0].iter().for_each(|half| put(&half.to_le_bytes()));
    // One readable and executable segment that covers the whole file.
    [1_u32, 5].iter().for_each(|half| put(&half.to_le_bytes()));
    [0, BASE, BASE, length, length, 0x1_0000].iter().for_each(|word| put(&word.to_le_bytes()));
    put(code);
    IGNORED.iter().for_each(|word| put(&word.to_le_bytes()));
    file
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn runs_until_killed() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("pause");
        let program = bytes().expect("there is a pause binary for this architecture");
        fs::write(&path, program).expect("writes");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("the file is made executable");
        let mut running = Command::new(&path).stdout(Stdio::null()).spawn().expect("the binary starts");
        let status = || fs::read_to_string(format!("/proc/{}/status", running.id())).expect("the process exists");
        // SIGCHLD is signal 17. Other signals may be ignored through inheritance.
        let ignores = |status: String| {
            let mask = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:\t")?, 16).ok());
            mask.is_some_and(|mask| mask & 1 << 16 != 0)
        };
        while !ignores(status()) {
            assert!(!status().contains("State:\tZ"), "{}", status());
            std::thread::yield_now();
        }
        assert!(running.try_wait().expect("asks").is_none());
        running.kill().expect("killed");
        running.wait().expect("ended");
    }
}
