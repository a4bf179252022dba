//! A minimal pause binary for sandbox containers that run in their own kernel. Mesh's own binary is large and may need
//! shared libraries.
//!
//! It ignores SIGCHLD, so that the kernel reaps orphaned children, and sleeps until it is killed.
//!
//! See elf(5) and syscall(2).

/// The load address.
const BASE: u64 = 0x40_0000;

const ELF_HEADER_BYTES: u16 = 64;
const PROGRAM_HEADER_BYTES: u16 = 56;
const SECTION_HEADER_BYTES: u16 = 64;

/// The code follows the ELF header and the single program header.
const CODE_OFFSET: u64 = (ELF_HEADER_BYTES + PROGRAM_HEADER_BYTES) as u64;

const EM_X86_64: u16 = 62;
const EM_AARCH64: u16 = 183;

/// `rt_sigaction(SIGCHLD, {SIG_IGN}, NULL, 8)`, then `pause()` in a loop.
const X86_64: &[u8] = &[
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
];

/// This architecture has no `pause` syscall, so it uses `ppoll(NULL, 0, NULL, NULL)`.
const AARCH64: &[u8] = &[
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
];

/// `SIG_IGN`, no flags, no restorer, an empty mask.
const IGNORED: [u64; 4] = [1, 0, 0, 0];

/// Returns the binary for this architecture, or `None` if it is unsupported.
pub(crate) fn bytes() -> Option<Vec<u8>> {
    match std::env::consts::ARCH {
        "x86_64" => Some(file(EM_X86_64, X86_64)),
        "aarch64" => Some(file(EM_AARCH64, AARCH64)),
        _ => None,
    }
}

/// Assembles an ELF executable for `machine`: its headers, then `code`, then the words of `IGNORED`.
fn file(machine: u16, code: &[u8]) -> Vec<u8> {
    let length = CODE_OFFSET + code.len() as u64 + size_of_val(&IGNORED) as u64;

    let mut file = elf_header(machine);
    file.extend(program_header(length));
    file.extend(code);
    for word in IGNORED {
        file.extend(word.to_le_bytes());
    }

    file
}

/// Describes a 64-bit little-endian executable with one segment and no sections.
fn elf_header(machine: u16) -> Vec<u8> {
    let mut header = vec![0x7f, b'E', b'L', b'F', 2, 1, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0]; // e_ident
    header.extend(2_u16.to_le_bytes()); // e_type: ET_EXEC
    header.extend(machine.to_le_bytes()); // e_machine
    header.extend(1_u32.to_le_bytes()); // e_version
    header.extend((BASE + CODE_OFFSET).to_le_bytes()); // e_entry
    header.extend(u64::from(ELF_HEADER_BYTES).to_le_bytes()); // e_phoff
    header.extend(0_u64.to_le_bytes()); // e_shoff
    header.extend(0_u32.to_le_bytes()); // e_flags
    header.extend(ELF_HEADER_BYTES.to_le_bytes()); // e_ehsize
    header.extend(PROGRAM_HEADER_BYTES.to_le_bytes()); // e_phentsize
    header.extend(1_u16.to_le_bytes()); // e_phnum
    header.extend(SECTION_HEADER_BYTES.to_le_bytes()); // e_shentsize
    header.extend(0_u16.to_le_bytes()); // e_shnum
    header.extend(0_u16.to_le_bytes()); // e_shstrndx
    header
}

/// Describes a segment that covers the whole file.
fn program_header(file_length: u64) -> Vec<u8> {
    let mut header = Vec::new();
    header.extend(1_u32.to_le_bytes()); // p_type: PT_LOAD
    header.extend(5_u32.to_le_bytes()); // p_flags: readable and executable
    header.extend(0_u64.to_le_bytes()); // p_offset
    header.extend(BASE.to_le_bytes()); // p_vaddr
    header.extend(BASE.to_le_bytes()); // p_paddr
    header.extend(file_length.to_le_bytes()); // p_filesz
    header.extend(file_length.to_le_bytes()); // p_memsz
    header.extend(0x1_0000_u64.to_le_bytes()); // p_align
    header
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

        let mut process = Command::new(&path).stdout(Stdio::null()).spawn().expect("the binary starts");
        let status = || fs::read_to_string(format!("/proc/{}/status", process.id())).expect("the process exists");
        // SIGCHLD is signal 17. Other signals may be ignored through inheritance.
        let ignores = |status: String| {
            let mask = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:\t")?, 16).ok());
            mask.is_some_and(|mask| mask & 1 << 16 != 0)
        };

        while !ignores(status()) {
            assert!(!status().contains("State:\tZ"), "{}", status());
            std::thread::yield_now();
        }
        assert!(process.try_wait().expect("asks").is_none());

        process.kill().expect("killed");
        process.wait().expect("ended");
    }
}
